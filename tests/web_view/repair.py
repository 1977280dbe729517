"""Finds out why applications are broken, and works on objects, in the web view of a development cluster."""

import json
import sys

from browser import Kubectl, chromium, view_of, watched_page
from faults import faults_are_explained_and_undone
from objects import a_reader_can_change_nothing, objects_are_worked_on


def main() -> None:
    ready, (kontiki, program, restricted) = json.loads(sys.argv[1]), sys.argv[2:]
    kubectl, root = Kubectl(program, ready["kubeconfig"]), ready["ui"].split("/?")[0]
    with chromium() as browser:
        with watched_page(browser) as page:
            page.goto(ready["ui"])
            faults_are_explained_and_undone(page, kubectl, kontiki, ready["kubeconfig"])
            objects_are_worked_on(page, root, kubectl)

        kubectl("create rolebinding ann --clusterrole=view --user=ann")
        with view_of(kontiki, restricted) as link, watched_page(browser) as page:
            page.goto(link)
            a_reader_can_change_nothing(page, link.split("/?")[0], kubectl)
    print("finished")


if __name__ == "__main__":
    main()
