"""The rendered Helm chart and Compose file give a node what the history and single sign-on need."""

import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import kubernetes_validate
import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "nodes/deploy"
CHART = DEPLOY / "helm/featureops"


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


class Rendered(unittest.TestCase):
    def chart(self, *options):
        resources = list(filter(None, yaml.safe_load_all(output("helm", "template", "shop", CHART, *options))))
        for resource in resources:
            kubernetes_validate.validate(resource, kubernetes_validate.latest_version(), strict=True)
        kinds = {resource["kind"]: resource for resource in resources}
        pod = kinds["StatefulSet"]["spec"]["template"]["spec"]
        volumes = {volume["name"]: volume for volume in pod["volumes"]} | {"data": None}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in pod["containers"][0]["volumeMounts"]}
        return kinds, pod, mounts

    def test_the_chart_needs_none_of_it_even_with_an_older_releases_values(self):
        for options in ((), ("--set", "history=null,oidc=null,serviceAccount=null")):
            kinds, pod, mounts = self.chart(*options)
            self.assertFalse({"ServiceAccount", "serviceAccountName", "/history", "/oidc"} & {*kinds, *pod, *mounts})

    def test_the_example_values_reach_the_pod(self):
        kinds, pod, mounts = self.chart("-f", CHART / "example-values.yaml")
        node = pod["containers"][0]
        variables = {variable["name"]: variable for variable in node["env"]}
        self.assertEqual(pod["serviceAccountName"], kinds["ServiceAccount"]["metadata"]["name"])
        self.assertEqual(node["envFrom"], [{"secretRef": {"name": "featureops-s3"}}])
        self.assertEqual(mounts["/history"]["persistentVolumeClaim"]["claimName"], "featureops-history")
        self.assertIn("secretKeyRef", variables["CLICKHOUSE_PASSWORD"]["valueFrom"])
        self.assertIn("configMap", mounts["/trust"])
        for name in ("FEATUREOPS_OIDC_CLIENT_SECRET_FILE", "FEATUREOPS_OIDC_TOKEN_FILE"):
            folder = str(Path(variables[name]["value"]).parent)
            self.assertEqual(mounts[folder]["secret"]["secretName"], "featureops-oidc")

    def test_compose_shares_the_history_and_the_variables(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        file = shutil.copy(DEPLOY / "compose/compose.yaml", folder)
        (folder / "node.env").write_text("AWS_REGION=eu-west-1\n")
        services = json.loads(output("docker-compose", "-f", file, "config", "--format", "json"))["services"]
        self.assertEqual(len(services), 3)
        for service in services.values():
            self.assertEqual(service["environment"]["AWS_REGION"], "eu-west-1")
            self.assertIn(("history", "/history"), [(own["source"], own["target"]) for own in service["volumes"]])


if __name__ == "__main__":
    unittest.main()
