"""Tests for the controller that assigns addresses to LoadBalancer Services."""

import json
from pathlib import Path

from local.cluster import control_plane, pki
from local.cluster.layout import CONTROL_PLANE, Layout
from local.cluster.load_balancers import Settings, desired_status

LAYOUT = Layout(Path("/state"))
SETTINGS = Settings(
    **json.loads(control_plane.files(LAYOUT)[LAYOUT.machine_folder(CONTROL_PLANE) / "etc" / "load_balancers.json"])
)
SPEC = {"type": "LoadBalancer", "clusterIP": "10.96.3.7"}


def test_address_follows_from_the_cluster_ip_and_is_written_once() -> None:
    status = desired_status({"spec": SPEC, "status": {"loadBalancer": {}}}, SETTINGS)
    assert status == {"loadBalancer": {"ingress": [{"ip": "10.97.3.7", "ipMode": "VIP"}]}}
    assert desired_status({"spec": SPEC, "status": status}, SETTINGS) is None


def test_other_services_are_ignored() -> None:
    assert desired_status({"spec": {**SPEC, "type": "NodePort"}}, SETTINGS) is None
    assert desired_status({"spec": {**SPEC, "loadBalancerClass": "example.com/other"}}, SETTINGS) is None


def test_certificate_is_issued() -> None:
    assert Path(SETTINGS.cert).stem in {identity.file for identity in pki.identities(LAYOUT, "198.18.0.2")}
