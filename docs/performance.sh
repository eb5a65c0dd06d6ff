#!/usr/bin/env bash
# Measures every figure of performance.md and the paper's figures on real processes, and draws their pictures.
# Run it as root on an idle machine. It needs micromamba, and what .ci/run installs: the peers' clients and the packages of tests/redis/node.
set -u
cd "$(dirname "$0")" || exit
trap 'exit 130' INT
results=$(mktemp -d)
delays=$results/delays.json
peers=$(mktemp -d)
trap 'rm -r "$results" "$peers"' EXIT
status=0

# A distribution's servers may be years old. PostgreSQL runs as the user nobody, who must be able to reach its programs.
chmod 755 "$peers"
micromamba create --quiet --yes --prefix "$peers/conda" --channel conda-forge 'redis-server>=8' 'postgresql>=18' etcd || exit
PATH=$peers/conda/bin:$PATH

run() {
    echo "\$ stretto $*"
    stretto "$@" || status=1
}

measure() {
    echo "\$ python tests/$*"
    python "../tests/$1" "${@:2}" || status=1
}

run reproduce --quick --only measured --out "$results"
python pictures/throughput.py "$results" pictures/throughput.png || status=1

bench=(bench --durability disk)
light=("${bench[@]}" --workers 8 --warm-up 1 --seconds 2 --pairs 3)
cloud=(--calls mix:70 --degrade slow_disks --network plain --delay-ms 0.1)
without_etcd=unicast-keys,multipaxos,redis-wait
all=$without_etcd,etcd

payments=("${bench[@]}" --pairs 6 --warm-up 0.2 --seconds 0.6)
banks=unicast-keys,postgres-function,postgres-early,redis-wait

for _ in 1 2 3; do  # the README's rows
    run "${payments[@]}" --workers 16,64:tasks --calls pay,pay:hot,balance --systems $banks,etcd
    run "${payments[@]}" --workers 1,16,64:tasks --calls pay --network zones --degrade slow_disks --systems $banks
done
run "${light[@]}" --rate 250 "${cloud[@]}" --systems $without_etcd
run "${light[@]}" --rate 300 --calls mix:70 --network zones --delay-ms 1 --systems $all
run "${light[@]}" --rate 150 --calls put --delay-ms 1 --systems $all
run "${light[@]}" --workers 16 --rate 700 "${cloud[@]}" --systems $without_etcd
stretto "${light[@]}" --rate 150 --calls put --delay-ms 0,0.25,1,2 --seconds 1 --systems $all,keys,echo --json | tee "$delays"
python pictures/latency.py "$delays" pictures/latency.svg || status=1
run "${light[@]}" --rate 300 --calls put --delay-ms 1 --network plain,topology_aware,serialised --seconds 1 --systems keys,speculative --json
run "${light[@]}" --rate 150 --calls mix:70 --delay-ms 1 --value-bytes 4000 --systems $all
run "${light[@]}" --rate 300 --calls mix:70 --delay-ms 0.25 --degrade pauses --systems $all
measure everyday/round_trips.py --keys

run "${bench[@]}" --workers 1,16,64:tasks --calls put,mix:90 --pairs 6 --systems $all
run "${bench[@]}" --workers 1,16 --pairs 6 --systems unicast-keys,unicast,keys
run "${bench[@]}" --workers 1,64 --pairs 6 --systems http,etcd-http

export STRETTO_KEYS=$results/keyring  # for the measurements that have no --systems
stretto keys new "$STRETTO_KEYS" >/dev/null || exit
run redis bench --durability disk --requests 20000 --keys 10000 --program "node ../tests/redis/node/speed.js"
run "${bench[@]}" --workload locks --sessions 64 --seconds 2
run "${bench[@]}" --workload queues --sessions 64 --seconds 2
run "${bench[@]}" --workload retwis --seconds 2 --zipf 0.5 --zipf 0.9
run "${bench[@]}" --operation kv --sessions 1 --rate 10

short=("${bench[@]}" --sessions 64 --seconds 1 --repeat 3)
for signal in kill term stop; do
    run "${short[@]}" --kill leader --signal $signal
done
run "${short[@]}" --kill follower --restart --seconds 6
run "${bench[@]}" --degrade slow_disks,cpu_quota --sessions 16 --seconds 2

run bench --overload disk,redis,spike,greedy,large,waiters --plot pictures/goodput.png

run "${bench[@]}" --items 100000 --items 1000000 --seconds 3
unset STRETTO_KEYS
measure scale/measure.py 5000000
run bench --values
measure scale/start_cost.py 300000
measure scale/deploy_pause.py both 100000 20
measure scale/deploy_pause.py method 1000000 2
measure scale/deploy_pause.py upgrade 1000 3
measure scale/data_tools.py backup
measure scale/data_tools.py live
measure scale/operation_cost.py "$(command -v python)"
measure scale/order_cost.py
measure scale/rise.py
exit $status
