"""A write changes only what it names: two people's edits both stay, or their conflict is named."""

import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from changes.session import HERE, Forms, NodeTest, console_page, get_flag, review_form, soon
from changes.test_files import FilesTest
from harness import wait_for

PRICES = "--type number --variant small=4 --variant large=9 --default small --safe small"
# For each list or map: two edits of different items, and two edits of the same item.


def with_fields(form, **edits):
    kept = [pair for pair in form if pair[0] not in edits]
    lists = {name: values if isinstance(values, list) else [values] for name, values in edits.items()}
    return kept + [[name, value] for name, values in lists.items() for value in values]


class MergeTest(NodeTest):
    def schedules(self):
        return self.node.call("ScheduleService/ListSchedules", parent=HERE, showFinished=True)["schedules"]

    def await_schedules(self):
        wait_for("the schedules", lambda: all(schedule["state"] != "PENDING" for schedule in self.schedules()))

    def form(self, path, marker="base"):
        return Forms(console_page(self.node, path)).having(marker)

    def save(self, path, form, **edits):
        """Reviews and saves an editor. Returns the review."""
        page = console_page(self.node, path, with_fields(form, **edits), "review")
        console_page(self.node, path, Forms(page).having("reviewed"), "save")
        return page


class DelayedWrites(MergeTest):
    def test_a_review_warns_of_a_conflict_and_a_moved_change_keeps_other_edits(self):
        node = self.node
        node.run(f"flag set fee {PRICES}")
        node.run("change submit --id up --reason test --at +1h -- flag set fee --update --put-variant small=5")
        review = node.read("change submit --reason test --dry-run -- flag set fee --update --put-variant small=3")
        self.assertIn("will fail: it changes the variant small", str(review["review"]["warnings"]))

        node.run("flag set fee --update --put-variant large=8")
        form = with_fields(self.form("changes/up", "new_time"), new_time=soon(4).removesuffix("Z"))
        console_page(node, "changes/up", form, "move")
        self.await_schedules()
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 5, "large": 8})


class Items(MergeTest):
    def put_small(self, price: int, meanwhile: str, options: str = "") -> subprocess.CompletedProcess[str]:
        """Sets a price, while a colleague edits the flag. The command reads the flag, and then waits for a pipe."""
        pipe = Path(self.enterContext(tempfile.TemporaryDirectory()), "price")
        os.mkfifo(pipe)
        writers: list[int] = []

        def has_reader() -> bool:
            writers.append(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))
            return True

        with ThreadPoolExecutor() as pool:
            command = pool.submit(self.node.attempt, f"flag set fee --update --put-variant small=@{pipe} {options}")
            wait_for("the command's read", has_reader, pause=0.02, ignoring=(OSError,))
            with open(writers[0], "w") as writer:
                self.node.run(f"flag set fee --update {meanwhile}")
                writer.write(str(price))
            return command.result()

    def test_an_item_is_merged_with_what_is_written_while_its_command_runs(self) -> None:
        node = self.node
        node.run(f"flag set fee {PRICES}")
        merged = self.put_small(5, "--put-variant large=8 --owner bo")
        self.assertEqual(merged.returncode, 0, merged.stderr)
        flag = get_flag(node, "fee")
        self.assertEqual((flag["variants"], flag["owner"]), ({"small": 5, "large": 8}, "bo"))

        conflict = self.put_small(6, "--put-variant small=3")
        self.assertIn("the variant small, which has been set to 3", conflict.stderr)
        etag = get_flag(node, "fee")["etag"]
        self.assertEqual(self.put_small(6, "--owner ada", f"--etag {etag}").returncode, 5)
        self.assertEqual(self.put_small(6, "--owner bo", "--default large").returncode, 5)
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 3, "large": 8})


class Editors(MergeTest):
    def test_an_open_form_keeps_what_others_save_meanwhile(self):
        node = self.node
        node.run(f"flag set fee {PRICES} --tag old")
        settings = self.form("flags/fee/settings")
        targeting = self.form("flags/fee")
        node.run("flag set fee --update --put-variant large=8 --add-tag app --owner ada --rule 'seats = 1 -> large'")
        node.run("flag force fee --unit bo --variant large")
        self.assertIn("other edits stay", self.save("flags/fee/settings", settings, value=["9", "5"], tags="old, web"))
        self.save("flags/fee", targeting, default="large")
        flag = get_flag(node, "fee")
        self.assertEqual(
            (flag["variants"], flag["tags"], flag["owner"], flag["defaultVariant"], len(flag["rules"]), flag["forced"]),
            ({"small": 5, "large": 8}, ["old", "app", "web"], "ada", "large", 1, {"bo": "large"}),
        )
        page = console_page(node, "flags/fee/settings", with_fields(settings, value=["7", "4"]), "review")
        self.assertIn("the variant large, which has been set to 8", page)

    def test_two_people_each_name_a_user_of_a_segment(self):
        self.node.run("segment set early")
        forms = [self.form("segments/early") for _ in range(2)]
        for form, user in zip(forms, ("ada", "bo"), strict=True):
            self.save("segments/early", form, named=user)
        self.assertIn(["named", "ada\nbo"], self.form("segments/early"))

    def test_two_people_each_add_a_sampled_attribute(self):
        forms = [self.form("settings/history", "attributes") for _ in range(2)]
        before = self.node.read("impact sample")["attributes"]
        for form, name in zip(forms, ("seats", "zone"), strict=True):
            edited = with_fields(form, attributes=", ".join([*before, name]))
            console_page(self.node, "settings/history", edited, "sample")
        self.assertEqual(self.node.read("impact sample")["attributes"], [*before, "seats", "zone"])

    def test_two_people_each_set_a_level_of_autonomy(self):
        self.node.run("flag create cart")
        forms = [self.form("flags/cart/settings", "growth") for _ in range(2)]
        for form, level in zip(forms, ("growth", "protection"), strict=True):
            console_page(self.node, "flags/cart/settings", with_fields(form, **{level: "1"}), "autonomy")
        saved = dict(self.form("flags/cart/settings", "growth"))
        self.assertEqual((saved["growth"], saved["protection"]), ("1", "1"))

    def test_a_form_that_is_saved_without_an_edit_changes_nothing(self):
        node = self.node
        node.run("flag create fee --variant low=1.0 --variant high=2.0")
        node.run("flag set fee --update --put-variant low=0.125 --owner ' ada ' --description 'Two\r\nlines '")
        node.run("flag create text --variant a='x\r\ny' --variant b=z")
        for key in ("fee", "text"):
            self.assertIsNone(review_form(node, f"flags/{key}/settings"), key)

        definitions = {
            "assumed": "--kind proportion",
            "valued": "--kind proportion --value total --direction higher",
            "tail": "--quantile 0.12345678 --direction lower",
        }
        for key, definition in definitions.items():
            before = node.read(f"metric set {key} {definition}")
            page = console_page(node, f"metrics/{key}", self.form(f"metrics/{key}", "direction"), "save")
            self.assertIn("Metric saved", page)
            self.assertEqual(node.read(f"metric get {key}") | {"etag": ""}, before | {"etag": ""})


class Files(FilesTest):
    def test_an_export_keeps_both_edits_and_never_writes_its_copy_back(self):
        node = self.node
        self.apply(self.kept({"fee": {"variants": {"small": 4, "large": 9}}}))
        node.run("flag set fee --update --put-variant large=8")
        (self.folder / "flags.json").unlink()
        path = self.write("flags.yaml", "drift: keep\nflags:\n  fee:\n    variants: {small: 5, large: 9}\n")
        node.run(f"export --into {self.folder}")
        self.assertRegex(path.read_text(), "large: 8")
        node.run("flag set fee --update --put-variant large=9")
        self.apply(self.folder)
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 5, "large": 9})
