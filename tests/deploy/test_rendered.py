"""The rendered Helm chart and Compose file give nodes and relays their settings and files."""

import json
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

import kubernetes_validate
import yaml

from harness import ROOT, Client, Node

DEPLOY = ROOT / "nodes/deploy"
CHART = DEPLOY / "helm/featureops"


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def render(*options, chart=CHART):
    resources = list(filter(None, yaml.safe_load_all(output("helm", "template", "shop", chart, *options))))
    for resource in resources:
        kubernetes_validate.validate(resource, kubernetes_validate.latest_version(), strict=True)
    return {(resource["kind"], resource["metadata"]["name"]): resource for resource in resources}


def options_of(arguments):
    return dict(argument.split("=", 1) for argument in arguments[1:])


class Rendered(unittest.TestCase):
    def chart(self, *options):
        kinds = {kind: resource for (kind, _), resource in render(*options).items()}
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
        (script,) = self.chart("-f", CHART / "example-values.yaml", "--set", "bootstrap=true")[1]["containers"][0][
            "args"
        ]
        self.assertIn("FEATUREOPS_INITIAL_HISTORY:-/history", script)
        self.assertIn("secretKeyRef", variables["CLICKHOUSE_PASSWORD"]["valueFrom"])
        self.assertIn("configMap", mounts["/trust"])
        self.assertEqual(variables["SSL_CERT_DIR"]["value"], "/etc/ssl/certs")
        for name in ("FEATUREOPS_OIDC_CLIENT_SECRET_FILE", "FEATUREOPS_OIDC_TOKEN_FILE"):
            folder = str(Path(variables[name]["value"]).parent)
            self.assertEqual(mounts[folder]["secret"]["secretName"], "featureops-oidc")

    def test_the_usual_values_reach_every_pod(self):
        values = {
            "imagePullSecrets": [{"name": "registry"}],
            "podAnnotations": {"team": "flags"},
            "podLabels": {"tier": "core"},
            "priorityClassName": "high",
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
            "settings": {"limits.request_bytes_in_flight": 67108864, "log_filter": "info"},
            "relay": {"enabled": True},
            "backup": {"enabled": True, "existingClaim": "backups"},
        }
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "values.yaml")
        file.write_text(yaml.safe_dump(values))
        resources = render("-f", file)
        nodes, relays = (resources["StatefulSet", f"shop-featureops{end}"]["spec"] for end in ("", "-relay"))
        job = resources["CronJob", "shop-featureops-backup"]["spec"]["jobTemplate"]["spec"]
        for pod in (own["template"] for own in (nodes, relays, job)):
            self.assertEqual(
                (pod["metadata"]["annotations"], pod["metadata"]["labels"]["tier"]), ({"team": "flags"}, "core")
            )
            self.assertEqual(
                (pod["spec"]["imagePullSecrets"], pod["spec"]["priorityClassName"]), ([{"name": "registry"}], "high")
            )
        pod = nodes["template"]["spec"]
        self.assertEqual(pod["topologySpreadConstraints"][0]["labelSelector"], nodes["selector"])
        self.assertIn(
            {"name": "FEATUREOPS_LIMITS_REQUEST_BYTES_IN_FLIGHT", "value": "67108864"}, pod["containers"][0]["env"]
        )

    def test_a_node_starts_from_lists_and_nested_settings(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        settings = {
            "console": {"url": "https://flags.example"},
            "limits": {"request_bytes_in_flight": 67108864},
            "cors_origins": ["https://shop.example", "https://admin.example"],
            "context_values": {"region": "eu", "tier": 2},
            "metrics_need_token": True,
            "oidc": {"roles": ["*@example.com=view", "group:cn=sre,ou=it=admin"], "scopes": ["profile"]},
        }
        (folder / "values.yaml").write_text(yaml.safe_dump({"settings": settings}))
        _, pod, _ = self.chart("-f", folder / "values.yaml")
        _, plain_pod, _ = self.chart()
        added = [own for own in pod["containers"][0]["env"] if own not in plain_pod["containers"][0]["env"]]
        variables = {own["name"]: own["value"] for own in added}
        self.assertEqual(variables.pop("FEATUREOPS_OIDC_ROLES").splitlines(), settings["oidc"]["roles"])
        self.assertEqual(variables.pop("FEATUREOPS_OIDC_SCOPES").splitlines(), ["profile"])

        node = Node(self.enterContext(ExitStack()), folder=folder, variables=variables).start()
        # The chart's variables are only for the node.
        client = Client(node.address)
        client.run("flag create eu")
        client.run("""flag on eu --for 'region = "eu"'""")
        headers = {"origin": "https://admin.example"}
        with client.open("/ofrep/v1/evaluate/flags/eu", {"context": {}}, headers=headers) as response:
            self.assertEqual(response.headers["access-control-allow-origin"], "https://admin.example")
            self.assertTrue(json.load(response)["value"])

    def test_the_chart_knows_every_group_of_settings(self):
        groups = set(re.findall(r"(?m)^\| `(\w+)\.", Client().run("reference --settings")))
        listed = re.search(r"\$sections := list (.*) }}", (CHART / "templates/_settings.tpl").read_text())
        self.assertEqual(set(re.findall(r"\w+", listed[1])), groups)

    def test_the_restore_job_fills_the_first_pods_volume_under_its_security_context(self):
        values = "backup.existingClaim=backups,restore.file=monday.fobackup"
        kinds, pod, _ = self.chart("--set", values)
        job = kinds["Job"]["spec"]["template"]["spec"]
        self.assertNotIn("--hold=false", job["containers"][0]["args"])
        self.assertIn("--hold=false", output("helm", "template", CHART, "--set", f"{values},restore.hold=false"))
        self.assertEqual(job["securityContext"], pod["securityContext"])
        claim = kinds["PersistentVolumeClaim"]
        self.assertEqual(claim["metadata"]["name"], "data-shop-featureops-0")
        self.assertEqual(claim["spec"], kinds["StatefulSet"]["spec"]["volumeClaimTemplates"][0]["spec"])

        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in ("backups", "secret", "var/lib/featureops"):
            (folder / name).mkdir(parents=True)
        (folder / "secret/passphrase").touch(0o640)
        (folder / "secret/passphrase").write_text("a passphrase for this test")
        node = Node(self.enterContext(ExitStack()), folder=folder).start()
        node.run("flag create cart")
        create = f"backup create {folder}/backups/monday.fobackup"
        node.run(f"{create} --passphrase-file {folder}/secret/passphrase")
        restore = shlex.join(re.sub("(^|=)/", rf"\1{folder}/", word) for word in job["containers"][0]["args"])
        self.assertIn("automation is held", Client().run(restore))
        self.assertTrue((folder / "var/lib/featureops/data/unit.key").exists())

    def test_a_tag_without_quotes_names_the_same_image_in_every_pod(self):
        values = Path(self.enterContext(tempfile.TemporaryDirectory())) / "values.yaml"
        for tag in ("20261231", "2.5", "v3"):
            values.write_text(f"image: {{tag: {tag}}}\nrelay: {{enabled: true}}\n")
            images = re.findall(r"image: (.*)", output("helm", "template", CHART, "-f", values))
            self.assertEqual(images, [f'"featureops:{tag}"'] * 2)

    def test_an_unknown_value_is_refused(self):
        for value in ("imagePullSecret=x", "storage.sise=1Gi", "relay.token.name=x"):
            ended = subprocess.run(
                ["helm", "template", CHART, "--set", value], capture_output=True, text=True, check=False
            )
            self.assertRegex(ended.stderr, "not allowed", value)

    def test_compose_shares_the_history_and_the_variables(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        file = shutil.copy(DEPLOY / "compose/compose.yaml", folder)
        (folder / "node.env").write_text("AWS_REGION=eu-west-1\n")
        services = json.loads(output("docker-compose", "-f", file, "config", "--format", "json"))["services"]
        self.assertEqual(len(services), 3)
        for service in services.values():
            self.assertEqual(service["environment"]["AWS_REGION"], "eu-west-1")
            self.assertIn(("history", "/history"), [(own["source"], own["target"]) for own in service["volumes"]])


class Relay(unittest.TestCase):
    NAME = "shop-featureops-relay"
    FILES = ("--token-file", "--tls-cert", "--tls-key", "--ca-cert")

    def test_relays_are_off_by_default_and_leave_the_nodes_alone(self):
        nodes, both = render(), render("--set", "relay.enabled=true")
        self.assertEqual({key: resource for key, resource in both.items() if key[1] != self.NAME}, nodes)
        template = both["StatefulSet", self.NAME]["spec"]["template"]
        for (kind, name), resource in both.items():
            selector = resource["spec"]["selector"]
            selects = selector.get("matchLabels", selector).items() <= template["metadata"]["labels"].items()
            self.assertEqual(selects, name == self.NAME, (kind, name))
        upstream = options_of(template["spec"]["containers"][0]["args"])["--upstream"]
        self.assertEqual(upstream, "https://shop-featureops.default.svc:7400")

    def test_an_older_releases_values_get_the_same_defaults(self):
        older = Path(shutil.copytree(CHART, Path(self.enterContext(tempfile.TemporaryDirectory())) / "featureops"))
        values = yaml.safe_load((CHART / "values.yaml").read_text())
        del values["relay"]
        (older / "values.yaml").write_text(yaml.safe_dump(values))
        for options in ((), ("--set", "relay.enabled=true")):
            self.assertEqual(render(*options, chart=older), render(*options))

    def test_a_region_has_only_relays(self):
        resources = render("-f", CHART / "region-values.yaml")
        self.assertEqual({name for _, name in resources}, {self.NAME})
        relays = resources["StatefulSet", self.NAME]["spec"]
        self.assertEqual(relays["replicas"], 3)
        self.assertEqual(relays["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"], "5Gi")
        pod = relays["template"]["spec"]
        options = options_of(pod["containers"][0]["args"])
        self.assertEqual(options["--upstream"], "https://flags-1.example:7400,https://flags-2.example:7400")
        self.assertEqual((options["--queue-bytes"], options["--cors-origin"]), ("4294967296", "https://shop.example"))
        mounts = {mount["mountPath"]: mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
        self.assertEqual(mounts[str(Path(options["--data"]).parent)], "data")
        volumes = {volume["name"]: volume["secret"] for volume in pod["volumes"]}
        token, cert, key, authority = (volumes[mounts[str(Path(options[name]).parent)]] for name in self.FILES)
        names = [secret["secretName"] for secret in (token, cert, key, authority)]
        self.assertEqual(names, ["featureops-relay", "featureops-relay-tls", "featureops-relay-tls", "featureops-ca"])
        self.assertEqual([item["key"] for item in authority["items"]], ["ca.crt"])

    def test_values_that_cannot_work_are_refused(self):
        for values, hint in (("standalone=true", "relay.upstream"), ("queueBytes=1Gi", "number of bytes")):
            command = ["helm", "template", "shop", CHART, "--set", f"relay.enabled=true,relay.{values}"]
            self.assertIn(hint, subprocess.run(command, capture_output=True, text=True, check=False).stderr)

    def test_compose_gives_the_relay_only_its_own_files(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        file = shutil.copy(DEPLOY / "compose/compose.yaml", folder)
        (folder / "node.env").write_text("AWS_SECRET_ACCESS_KEY=secret\n")
        config = output("docker-compose", "-f", file, "--profile", "relay", "config", "--format", "json")
        relay = json.loads(config)["services"]["relay"]
        options = options_of(relay["command"])
        expected = {options[name] for name in self.FILES} | {str(Path(options["--data"]).parent)}
        self.assertEqual({volume["target"] for volume in relay["volumes"]}, expected)
        self.assertFalse(relay.get("environment"))
        self.assertTrue(relay["read_only"])


if __name__ == "__main__":
    unittest.main()
