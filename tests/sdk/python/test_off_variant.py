"""A provider serves a flag's named off variant. `.ci/long upgrade` also runs this with the last release's provider."""

from functools import partial

from harness import wait_for_value
from sdk.python.node_test import NodeTest, serve

LAYOUTS = "--type string --variant classic=classic --variant modern=modern --default modern --safe modern"


class OffVariant(NodeTest):
    def test_it_is_served_through_a_node_and_a_relay_until_the_kill_switch(self) -> None:
        self.node.read(f"flag set layout {LAYOUTS} --off-variant classic")
        self.node.read("flag off layout")
        urls = (self.url, self.edge()[0])

        def expect(variant: str) -> None:
            for url in urls:
                for in_process in (False, True):
                    client = self.connect(url, in_process=in_process)[1]
                    wait_for_value(partial(serve, client, "layout", ["ada"]), {"ada": variant})

        expect("classic")
        self.node.read("trip layout --reason test")
        expect("modern")
