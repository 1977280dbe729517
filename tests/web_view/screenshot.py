"""Takes README's picture of the web view: a development cluster with some workloads, one of which does not fit.

`cargo xtask screenshot` starts it in a new network namespace, with the program and the file to write.
"""

import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "harness"))
from browser import Kubectl, chromium
from harness import development_cluster
from playwright.sync_api import expect


def photograph(ready: dict, file: str) -> None:
    kubectl = Kubectl("kubectl", ready["kubeconfig"])
    for name, replicas in [("web", 8), ("api", 4), ("worker", 6)]:
        kubectl.deploy(name, replicas, "exec sleep 600")
        kubectl(f"rollout status deployment/{name}")
    kubectl.deploy("reports", 1, "true", cpu="512")
    with chromium() as browser:
        page = browser.new_page(viewport={"width": 1180, "height": 660}, device_scale_factor=1.5)
        page.goto(ready["ui"])
        expect(page.locator("#attention")).to_contain_text("No node can take the pod")
        expect(page.locator("#figures")).to_contain_text(re.compile(r"\d ms"))
        expect(page.locator("#nodes")).not_to_contain_text("\N{EN DASH}")
        page.screenshot(path=file, animations="disabled")


def main() -> None:
    program, file = sys.argv[1:]
    with development_cluster(program, agents=3) as ready:
        photograph(ready, file)


if __name__ == "__main__":
    main()
