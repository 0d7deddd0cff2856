"""A node that several people use, through the API, the command line and the console's forms.

Run from the repository's root with PYTHONPATH=tests/changes:tests/e2e. TESTED_BINARY selects the binary.
"""

import itertools
import json
import os
import shlex
import subprocess
import unittest
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from html.parser import HTMLParser
from http.client import HTTPConnection

from local_cluster import LocalCluster

BINARY = os.environ.get("TESTED_BINARY", "target/debug/featureops")
SEEDS = range(*map(int, os.environ.get("CHANGE_SEEDS", "0..2").split("..")))
HERE = "environments/production"


def soon(seconds):
    return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")


class Forms(HTMLParser):
    """The fields of each form of a page, as a browser would send them."""

    def __init__(self, page):
        super().__init__()
        self.forms, self.select, self.area = [], None, None
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        own = dict(attrs)
        if tag == "form":
            self.forms.append([])
        elif tag == "input" and "name" in own and self.forms:
            is_box = own.get("type") in ("checkbox", "radio")
            if not is_box or "checked" in own:
                self.forms[-1].append([own["name"], own.get("value", "on" if is_box else "")])
        elif tag == "select" and "name" in own:
            self.select = [own["name"], None]
            self.forms[-1].append(self.select)
        elif tag == "option" and self.select and (self.select[1] is None or "selected" in own):
            self.select[1] = own.get("value", "")
        elif tag == "textarea":
            self.area = [own["name"], ""]
            self.forms[-1].append(self.area)

    def handle_data(self, data):
        if self.area:
            self.area[1] += data if self.area[1] else data.removeprefix("\n")

    def handle_endtag(self, tag):
        if tag in ("select", "textarea"):
            self.select = self.area = None

    def having(self, name):
        return next((form for form in self.forms if any(own == name for own, _ in form)), None)


class Node(LocalCluster):
    def __init__(self, stack):
        self.tokens, self.numbers = {}, itertools.count()
        super().__init__(BINARY, stack)
        self.browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())

    def command(self, line, who="root"):
        token = {"FEATUREOPS_TOKEN": self.tokens[who]} if self.tokens else {}
        words = [self.binary, "--server", self.address, *shlex.split(line)]
        return subprocess.run(words, capture_output=True, text=True, check=False, env={**os.environ, **token})

    def ok(self, line, who="root"):
        ended = self.command(line, who)
        assert ended.returncode == 0, f"{line}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def json(self, line, who="root"):
        return json.loads(self.ok(f"-o json {line}", who))

    def refused(self, line, who="root"):
        ended = self.command(line, who)
        assert ended.returncode != 0, f"{line}: {ended.stdout}"
        return ended.stderr

    def add_people(self, **roles):
        for name, own in {"root": "admin", **roles}.items():
            self.tokens[name] = self.json(f"token create {name} --role {own.replace(' ', ' --role ')}")["secret"]

    def attempt(self, method, body, who="root"):
        headers = {"authorization": f"Bearer {self.tokens[who]}"} if self.tokens else {}
        return self.post(f"/featureops.v1.{method}", body, headers)

    def call(self, method, body, who="root"):
        status, answer = self.attempt(method, body, who)
        assert status == 200, (method, answer)
        return answer

    def change(self, *operations, **fields):
        """The request that submits these operations."""
        return {"change": {"name": f"{HERE}/changes/c{next(self.numbers)}", "operations": operations, **fields}}

    def flag(self, key, environment="production"):
        return self.call("FlagService/GetFlag", {"name": f"environments/{environment}/flags/{key}"})

    def variants(self, users):
        """For each flag, the variant of each user. `None` is the default in the caller's code."""
        connection, found = HTTPConnection(self.address), {}
        for at, user in enumerate(users):
            body = json.dumps({"context": user}).encode()
            connection.request("POST", "/ofrep/v1/evaluate/flags", body, {"content-type": "application/json"})
            for flag in json.load(connection.getresponse())["flags"]:
                found.setdefault(flag["key"], [None] * len(users))[at] = flag.get("variant")
        connection.close()
        return found

    def page(self, path, form=None, action=""):
        fields = form and [(name, value or "") for name, value in form if name != "action"] + [("action", action)]
        url = f"http://{self.address}/console/{path}{'&' if '?' in path else '?'}env=production"
        try:
            with self.browser.open(url, fields and urllib.parse.urlencode(fields).encode()) as response:
                return response.read().decode()
        except urllib.error.HTTPError as error:
            return error.read().decode()

    def review_form(self, path, **edits):
        """Edits a flag's form and asks for the review. Returns the form that saves it, or `None` if nothing changed."""
        form = [pair for pair in Forms(self.page(path)).having("base") if pair[0] not in edits]
        for name, values in edits.items():
            form += [[name, value] for value in (values if isinstance(values, list) else [values])]
        page = self.page(path, form, "review")
        reviewed = Forms(page).having("reviewed")
        assert reviewed or "There are no changes to save" in page, page
        return reviewed


class NodeTest(unittest.TestCase):
    def setUp(self):
        self.node = Node(self.enterContext(ExitStack()))
