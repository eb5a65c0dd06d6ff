"""The chart as Helm, a real API server and real controllers see it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from control_plane import ControlPlane
from helm_client import REDIS, HelmError, helm, render

from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.thorough]

CORE, APPS, POLICY = (f"/{group}/v1/namespaces/shop" for group in ("api", "apis/apps", "apis/policy"))
ALL_PARTS = f"--set={REDIS},gateways.redis.tlsSecretName=tls,storage.className=fast,env[0].name=A,env[0].value=b,podAnnotations.a=b"


@pytest.fixture
def api(tmp_path):
    with closing(ControlPlane(tmp_path)) as plane:
        plane.start()
        namespace = {"metadata": {"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        assert plane.request("POST", "/api/v1/namespaces", namespace)[0] == 201
        wait_for(lambda: names(plane, "serviceaccounts"), "the controllers run")
        yield plane


def names(api, resource, labels=None):
    selector = ",".join(f"{key}={value}" for key, value in (labels or {}).items())
    return sorted(each["metadata"]["name"] for each in api.get(f"{CORE}/{resource}?labelSelector={selector}")["items"])


@pytest.mark.release
def test_all_pods_are_created_and_upgrades_keep_the_members(api, tmp_path):
    replicas, claims = ([f"{prefix}orders-{index}" for index in range(3)] for prefix in ("", "data-"))
    assert "orders-0 -- stretto begin" in helm(tmp_path, "install", ALL_PARTS)
    wait_for(lambda: len(names(api, "pods")) == 7, "all replicas and gateways are created, though none is ready")
    assert names(api, "persistentvolumeclaims") == claims
    selected = {name: names(api, "pods", api.get(f"{CORE}/services/{name}")["spec"]["selector"]) for name in names(api, "services")}
    assert selected["orders"] == replicas
    assert len(selected["orders-http"]) == len(selected["orders-redis"]) == 2
    spec = api.get(f"{CORE}/pods/orders-0")["spec"]
    [apart] = spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert names(api, "pods", apart["labelSelector"]["matchLabels"]) == replicas
    assert spec["containers"][0]["resources"]["limits"] == {"memory": "1Gi"}
    wait_for(lambda: api.get(f"{POLICY}/poddisruptionbudgets/orders")["status"]["desiredHealthy"] == 2, "the budget keeps a majority")

    assert "begin" not in helm(tmp_path, "upgrade", ALL_PARTS, "--set=image.tag=v2,antiAffinity=preferred")
    wait_for(lambda: "orders:v2" in api.request("GET", f"{CORE}/pods/orders-2")[1], "the last pod is replaced")

    for change in ("replicas=1", "replicas=5", "protocol=speculative"):
        with pytest.raises(HelmError, match=f"cannot change the cluster to .*{change}.* has replicas=3"):
            helm(tmp_path, "upgrade", ALL_PARTS, f"--set={change}")
    # Tools that apply the output of `helm template` skip that check.
    for count, status in ((5, 422), (3, 200)):
        objects = render(tmp_path, ALL_PARTS, f"--set=replicas={count}")
        for kind, name in (("StatefulSet", "orders"), ("Deployment", "orders-http")):
            path = f"{APPS}/{kind.lower()}s/{name}?fieldValidation=Strict&dryRun=All"
            assert api.request("PUT", path, objects[kind, name])[0] == status
    assert "orders:v1" in api.request("GET", f"{CORE}/pods/orders-1")[1], "the upgrade waits for the replaced pod"

    # An upgrade brings back a deleted StatefulSet.
    assert api.request("DELETE", f"{APPS}/statefulsets/orders?propagationPolicy=Foreground")[0] == 200
    wait_for(lambda: api.request("GET", f"{APPS}/statefulsets/orders")[0] == 404, "the StatefulSet is gone")
    assert set(names(api, "pods")).isdisjoint(replicas)
    assert names(api, "persistentvolumeclaims") == claims
    assert "begin" not in helm(tmp_path, "upgrade", ALL_PARTS, "--reuse-values", "--set=image.tag=v3")
    wait_for(lambda: all("orders:v3" in api.request("GET", f"{CORE}/pods/{name}")[1] for name in replicas), "all have the new image")

    helm(tmp_path, "uninstall")
    assert names(api, "persistentvolumeclaims") == claims
    with pytest.raises(HelmError, match="data-orders-0 has replicas=3"):
        helm(tmp_path, "install", ALL_PARTS, "--set=replicas=5")


def set_status(api, name, **status):
    """Report on a pod, as its kubelet would."""

    def is_taken():
        pod = api.get(f"{CORE}/pods/{name}")
        return api.request("PUT", f"{CORE}/pods/{name}/status", pod | {"status": pod["status"] | status})[0] == 200

    wait_for(is_taken, f"{name} has its status")


def replica_images(api):
    pods = api.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/component=replica")["items"]
    return [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods]


def upgrade_with_hook(api, directory, phase, *options):
    """Run an upgrade whose hook ends in this phase."""
    label = {"app.kubernetes.io/component": "check"}
    earlier = set(names(api, "pods", label))
    with ThreadPoolExecutor() as pool:
        upgrade = pool.submit(helm, directory, "upgrade", *options, "--timeout=2m")
        wait_for(lambda: set(names(api, "pods", label)) - earlier, "the hook has a pod")
        [name] = set(names(api, "pods", label)) - earlier
        assert "orders:v2" in api.request("GET", f"{CORE}/pods/{name}")[1]
        assert name not in names(api, "pods", api.get(f"{CORE}/services/orders")["spec"]["selector"])
        assert replica_images(api) == ["v1"] * 3
        set_status(api, name, phase=phase)
        return upgrade.result()


@pytest.mark.release
def test_the_hook_precedes_the_stop_and_does_not_block_a_cluster_that_is_down(api, tmp_path):
    def make_ready(count):
        set_status(api, f"orders-{count - 1}", phase="Running", conditions=[{"type": "Ready", "status": "True"}])
        wait_for(lambda: api.get(f"{APPS}/statefulsets/orders")["status"].get("readyReplicas") == count, "the pod counts as ready")

    helm(tmp_path, "install")
    wait_for(lambda: replica_images(api) == ["v1"] * 3, "the replicas are created")
    make_ready(1)
    assert "has not checked the image" in helm(tmp_path, "upgrade", "--timeout=30s")
    make_ready(2)

    with pytest.raises(HelmError, match="pre-upgrade hooks failed"):
        upgrade_with_hook(api, tmp_path, "Failed", "--set=image.tag=v2")
    assert replica_images(api) == ["v1"] * 3

    notes = upgrade_with_hook(api, tmp_path, "Succeeded", "--set=stopped=true,image.tag=v2", "--set-string=accept=00001e10_00000002")
    assert ("The cluster is stopped" in notes, "has not checked" in notes, replica_images(api)) == (True, False, [])
    helm(tmp_path, "upgrade", "--reuse-values", "--set=stopped=false", "--timeout=30s")
    wait_for(lambda: replica_images(api) == ["v2"] * 3, "all replicas have the new image")
    assert {"name": "STRETTO_ACCEPT", "value": "00001e10_00000002"} in api.get(f"{CORE}/pods/orders-0")["spec"]["containers"][0]["env"]


@pytest.mark.parametrize("protocol", ["adaptive", "multipaxos"])
def test_the_image_is_the_label_only_with_the_protocol_that_serves_beside_appliers(tmp_path, protocol):
    objects = render(tmp_path, ALL_PARTS, f"--set=protocol={protocol}")
    containers = [
        each["spec"]["template"]["spec"]["containers"][0] for (kind, _), each in objects.items() if kind in ("StatefulSet", "Deployment")
    ]
    labelled = [{"name": "STRETTO_LABEL", "value": each["image"]} in each["env"] for each in containers]
    assert labelled == [protocol == "adaptive"] * 3


@pytest.mark.parametrize(("value", "family"), [("IPv6", "IPv6"), ("null", "IPv4")])
def test_all_services_have_the_chosen_ip_family(tmp_path, value, family):
    objects = render(tmp_path, ALL_PARTS, f"--set=ipFamily={value}")
    assert [each["spec"]["ipFamilies"] for (kind, _), each in objects.items() if kind == "Service"] == [[family]] * 3


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=4", "replicas.*1, 3, 5"),
        ("replicaCount=5", "replicaCount"),
        ("accept=true", "accept"),
        ("breakClients=true", "breakClients"),
        ("image.tag=", "set image.repository and image.tag"),
        ("resources.limits.memory=null", "memory"),
        ("gateways.http.insecure=false", "set gateways.http.tlsSecretName"),
        ("gateways.redis.enabled=true,gateways.redis.insecure=true", "set service=stretto.redis"),
    ],
)
def test_bad_values_are_refused(tmp_path, values, message):
    with pytest.raises(HelmError, match=message):
        render(tmp_path, f"--set={values}")


def test_subchart_takes_a_condition_and_a_name_of_its_own(tmp_path):
    assert render(tmp_path, ALL_PARTS, "--set=enabled=true,fullnameOverride=orders", release="parent") == render(tmp_path, ALL_PARTS)
