#!/usr/bin/env bash
# Measures every figure of performance.md, and draws its pictures. Run it as root on an idle machine.
# It needs what .ci/run installs: Redis, etcd and its client, perf, and the packages of tests/redis/node.
set -u
cd "$(dirname "$0")" || exit
trap 'exit 130' INT
profiles=$(mktemp -d)
delays=$(mktemp)
trap 'rm -r "$profiles" "$delays"' EXIT
status=0

run() {
    echo "\$ stretto $*"
    stretto "$@" || status=1
}

eight=(--workers 8 --rate 400 --pairs 6)
writes=("${eight[@]}" --calls put)
others=multipaxos-unbatched,redis-wait,etcd
run bench "${eight[@]}" --delay-ms 1
stretto bench "${writes[@]}" --delay-ms 0,0.25,1,2 --pairs 3 --systems stretto,unicast,$others,echo --json | tee "$delays"
python pictures/latency.py "$delays" pictures/latency.svg || status=1
run bench --workers 1 --pairs 6 --calls put --delay-ms 1 --systems stretto,$others
run bench "${writes[@]}" --pairs 3 --systems stretto,$others
run bench "${writes[@]}" --delay-ms 0.25,1 --durability disk --systems stretto,multipaxos,redis-wait,etcd
run bench "${writes[@]}" --network zones --systems unicast,$others
run bench "${writes[@]}" --network zones --warm-up 2 --systems unicast,multipaxos-unbatched
run bench "${writes[@]}" --network one-far --delay-ms 2 --systems stretto,multipaxos-unbatched
run bench "${writes[@]}" --network plain,topology_aware,serialised --pairs 4 --systems stretto,speculative --json

run bench --workers 1,4,16,48 --systems stretto,redis-wait,redis --pairs 7
run bench --workers 16 --systems stretto,etcd --durability disk --pairs 7
run bench --workers 1,16 --systems stretto,multipaxos,unicast,keys --pairs 7
run bench --workers 1,64 --systems http,etcd-http --durability disk --pairs 15
run bench --one-call --keys --pairs 20 --profile "$profiles"
run bench --values --pairs 6

short=(--seconds 1 --warm-up 0.3 --repeat 3 --sessions 64)
run bench "${short[@]}" --operation query
run bench "${short[@]}" --operation kv --durability disk
for protocol in adaptive speculative nopaxos fastpaxos multipaxos multipaxos-batched unreplicated; do
    run bench "${short[@]}" --operation kv --protocol $protocol
done

for signal in kill term stop; do
    run bench "${short[@]}" --kill leader --signal $signal
done
run bench "${short[@]}" --kill follower --restart --seconds 6
run bench --differ --repeat 3

run bench --overload memory,disk,redis,spike,greedy,large,waiters --plot pictures/goodput.png
run redis bench --requests 20000 --keys 10000 --program "node ../tests/redis/node/speed.js"
run bench --items 100000 --items 1000000 --seconds 3
run bench --operation kv --sessions 1 --rate 10 --seconds 5
run bench --workload locks --sessions 64 --seconds 2
run bench --workload queues --sessions 64 --seconds 2
run bench --workload retwis --seconds 2 --zipf 0.5 --zipf 0.9
run bench --degrade slow_disks,cpu_quota --durability disk --sessions 16 --seconds 2
exit $status
