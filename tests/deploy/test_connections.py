"""Web pages leave connections to services, and idle connections last as long as they are set to."""

import http.client
import json
import socket
import time
import unittest
from contextlib import ExitStack, closing

from history.calls import start_node

ORIGIN = "https://shop.example"


class Connections(unittest.TestCase):
    def start(self, *settings):
        options = [word for setting in settings for word in ("--set", setting)]
        self.node = start_node(self.enterContext(ExitStack()), "--cors-origin", ORIGIN, *options)
        self.node.run("flag set pay --type string --variant a=a --default a")
        self.address = ("127.0.0.1", int(self.node.address.rsplit(":", 1)[1]))

    def connect(self):
        return self.enterContext(closing(http.client.HTTPConnection(*self.address, timeout=20)))

    def evaluate(self, link, **headers):
        body = json.dumps({"context": {"targetingKey": "u"}})
        link.request("POST", "/ofrep/v1/evaluate/flags/pay", body, {"content-type": "application/json", **headers})
        self.assertEqual(json.load(link.getresponse())["variant"], "a")

    def stream(self, **headers):
        link = self.connect()
        link.request("GET", "/ofrep/v1/events", headers=headers)
        response = self.enterContext(link.getresponse())
        self.assertEqual(response.status, 200)
        return response

    def finding(self):
        lines = self.node.attempt("doctor --all").stdout.splitlines()
        return next(line for line in lines if "from web pages" in line)

    def test_pages_beyond_their_half_poll_and_services_keep_their_connections(self):
        self.start("limits.connections=40")
        self.assertNotIn("last 5 minutes", self.finding())
        first_lines = [self.stream().readline() for _ in range(60)]
        self.assertEqual([line.split(b":")[0] for line in first_lines], [b"id"] * 20 + [b"retry"] * 40)
        self.assertIn(b"refetchEvaluation", self.stream(**{"last-event-id": "older"}).read())
        for _ in range(60):
            self.evaluate(self.connect(), origin=ORIGIN)
        services = [self.connect() for _ in range(15)]
        # The pause outlasts a spare slot.
        for pause in (2.5, 0):
            for link in services:
                self.evaluate(link)
            time.sleep(pause)
        self.assertIn("web pages filled their half", self.finding())

    def test_doctor_reports_a_full_node(self):
        self.start("limits.connections=4")
        for _ in range(4):
            self.evaluate(self.connect())
        self.assertIn("the node was full", self.finding())

    def test_an_idle_connection_lasts_as_set_and_a_slow_head_does_not(self):
        self.start("limits.connection_idle_seconds=16")
        used, unused, slow = self.connect(), self.connect(), self.connect()
        for link in (used, unused, slow):
            self.evaluate(link)
        began = time.monotonic()
        time.sleep(0.2)
        slow.sock.sendall(b"GET /livez HTTP/1.1\r\n")
        self.assertEqual(slow.sock.recv(1, socket.MSG_PEEK), b"")
        self.assertTrue(10 < time.monotonic() - began < 15)
        self.evaluate(used)
        self.assertEqual(unused.sock.recv(1), b"")
        self.assertGreater(time.monotonic() - began, 15)
