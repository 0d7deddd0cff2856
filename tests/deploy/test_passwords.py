"""Passwords on a real node, across a restore and a long outage."""

import http.cookiejar
import re
import subprocess
import unittest
import urllib.error
import urllib.parse
import urllib.request
from contextlib import ExitStack

from harness import Client, Node, wait_for

PASSWORD = "correct horse battery"


class Visitor:
    def __init__(self, node):
        self.origin = f"http://{node.address}"
        cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), cookies)

    def open(self, path, form=None):
        data = form and urllib.parse.urlencode(form).encode()
        try:
            response = self.opener.open(urllib.request.Request(self.origin + path, data, {"Origin": self.origin}))
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.read().decode()

    def submit(self, path, **fields):
        csrf = re.search(r'name="csrf" value="([^"]+)', self.open("/console/sign-in"))[1]
        return self.open(path, {"csrf": csrf, "password": PASSWORD, **fields})

    def join(self, link):
        return self.submit("/console/join", invitation=link.split("=")[1], repeated=PASSWORD)

    def is_signed_in(self):
        return "/console/sign-out" in self.open("/console/flags")


class Passwords(unittest.TestCase):
    def setUp(self):
        self.node = Node(self.enterContext(ExitStack()), "--data=data").start()
        self.node.create_token("root", "--role admin")
        self.ada = Visitor(self.node)
        self.ada.join(self.invite("ada@example.com"))
        self.assertTrue(self.ada.is_signed_in())

    def invite(self, person):
        return self.node.read(f"token invite {person} --role admin", "root")["link"]

    def test_a_restore_keeps_passwords_and_ends_sessions_and_links(self):
        node = self.node
        link = self.invite("ben")
        node.run(f"backup create {node.folder}/backup", "root")
        node.stop()
        said = Client().run(f"restore {node.folder}/backup --data {node.folder}/restored")
        self.assertIn("passwords are those of the backup", " ".join(said.split()))
        node.options = ["--data=restored"]
        node.start()

        self.assertIn("sessions: 0", node.run("token get ada@example.com", "root"))
        self.assertFalse(self.ada.is_signed_in())
        self.assertIn("This link does not work", Visitor(node).join(link))
        self.ada.submit("/console/sign-in", person="ada@example.com")
        self.assertTrue(self.ada.is_signed_in())

    def test_an_admin_signs_in_while_a_jump_of_the_clock_is_unconfirmed(self):
        node = self.node
        node.stop()
        library = subprocess.check_output(["faketime", "-f", "+0", "printenv", "LD_PRELOAD"], text=True).strip()
        clock = ["FAKETIME=+31d", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"]
        node.start(prefix=["env", f"LD_PRELOAD={library}", *clock])
        wait_for("the jump", lambda: node.call("ClockService/GetClock", {}, "root").get("needsConfirmation"))

        self.assertFalse(self.ada.is_signed_in())
        self.ada.submit("/console/sign-in", person="ada@example.com")
        self.assertTrue(self.ada.is_signed_in())
