"""The limit on kept change requests, which takes minutes to reach."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from changes.session import NodeTest, add_people


class KeptReviews(NodeTest):
    def test_a_busy_environment_does_not_evict_the_reviews_of_a_protected_one(self):
        node = self.node
        add_people(node, anna="edit", ben="approve")
        for line in ("environment set staging", "flag create pay", "change policy --require-approval"):
            node.run(line)

        def submit(environment, number):
            step = {"editFlag": {"name": f"environments/{environment}/flags/pay", "turnOn": {}}}
            name = f"environments/{environment}/changes/c{number}"
            change = {"name": name, "operations": [step], "reason": "test", "requestApproval": True}
            node.call("ChangeService/SubmitChange", {"change": change}, "anna")
            node.call("ChangeService/RejectChange", {"name": name}, "ben")
            return name

        reviewed = submit("production", 0)
        with ThreadPoolExecutor(8) as pool:
            names = [submit("staging", 0), *pool.map(partial(submit, "staging"), range(1, 2_010))]
        statuses = [node.try_call("ChangeService/GetChange", {"name": own})[0] for own in (reviewed, names[0])]
        self.assertEqual(statuses, [200, 404])
