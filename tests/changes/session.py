"""What several people do on one node, through the API and the console's forms."""

import functools
import itertools
import json
import os
import unittest
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from html.parser import HTMLParser
from http.client import HTTPConnection

from harness import Node, free_address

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


def start_node(stack):
    return Node(
        stack, "--data", "1", "--node", "1", "--peer-listen", free_address(), "--set=initial_history=off"
    ).start()


def add_people(node, **roles):
    """Creates the admin `root`, and a token for each person. Spaces separate a person's roles."""
    for name, own in {"root": "admin", **roles}.items():
        node.create_token(name, f"--role {own.replace(' ', ' --role ')}")


@functools.cache
def change_numbers(_node):
    return itertools.count()


def new_change(node, *operations, **fields):
    """The request that submits these operations."""
    return {"change": {"name": f"{HERE}/changes/c{next(change_numbers(node))}", "operations": operations, **fields}}


def get_flag(node, key, environment="production"):
    return node.call("FlagService/GetFlag", name=f"environments/{environment}/flags/{key}")


def served_variants(node, users):
    """For each flag, the variant of each user. `None` is the default in the caller's code."""
    connection, found = HTTPConnection(node.address), {}
    headers = {"content-type": "application/json"}
    if node.tokens:
        headers["authorization"] = f"Bearer {node.secret('root')}"
    for at, user in enumerate(users):
        body = json.dumps({"context": user}).encode()
        connection.request("POST", "/ofrep/v1/evaluate/flags", body, headers)
        for flag in json.load(connection.getresponse())["flags"]:
            found.setdefault(flag["key"], [None] * len(users))[at] = flag.get("variant")
    connection.close()
    return found


@functools.cache
def browser(_node):
    """Keeps the cookies of one node's console."""
    return urllib.request.build_opener(urllib.request.HTTPCookieProcessor())


def console_page(node, path, form=None, action=""):
    fields = form and [(name, value or "") for name, value in form if name != "action"] + [("action", action)]
    url = f"{node.url}/console/{path}{'&' if '?' in path else '?'}env=production"
    try:
        with browser(node).open(url, fields and urllib.parse.urlencode(fields).encode()) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()


def review_form(node, path, **edits):
    """Edits a flag's form and asks for the review. Returns the form that saves it, or `None` if nothing changed."""
    form = [pair for pair in Forms(console_page(node, path)).having("base") if pair[0] not in edits]
    for name, values in edits.items():
        form += [[name, value] for value in (values if isinstance(values, list) else [values])]
    page = console_page(node, path, form, "review")
    reviewed = Forms(page).having("reviewed")
    assert reviewed or "There are no changes to save" in page, page
    return reviewed


class NodeTest(unittest.TestCase):
    def setUp(self):
        self.node = start_node(self.enterContext(ExitStack()))
