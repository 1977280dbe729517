"""Uses every page of the web view of a development cluster. Pages are never reloaded to see a change."""

import json
import re
import subprocess
import sys
from urllib.parse import urlsplit

from browser import Kubectl, chromium, view_of, watched_page
from playwright.sync_api import Browser, Page, expect

MARKUP = "</pre><img src=x onerror=alert(1)><script>alert(2)</script>"
WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.test.example}
spec:
  group: test.example
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns: [{name: Colour, type: string, jsonPath: .colour}]
      schema: {openAPIV3Schema: {type: object, properties: {colour: {type: string}}}}
"""


def go(page: Page, section: str) -> None:
    page.get_by_role("navigation", name="Pages", exact=True).get_by_role("link", name=section).click()
    expect(page.locator("#connection")).to_have_text("Live")


def only_the_first_browser_gets_in(browser: Browser, page: Page, link: str) -> None:
    page.goto(link)
    expect(page.locator("#servers .badge", has_text="leader")).to_have_count(1)
    expect(page.locator("#figures")).to_contain_text(re.compile(r"Write latency\s*[\d.]+ ms"))
    expect(page.locator("#nodes article")).to_have_count(2)
    assert "token" not in page.url
    stranger = browser.new_page()
    answer = stranger.goto(link)
    assert answer.status == 401 and "default-src 'none'" in answer.headers["content-security-policy"]
    stranger.close()
    root = link.split("/?")[0]
    assert page.request.get(root, headers={"Host": "rebound.example"}).status == 403
    fault = f"{root}/fault?process=node-1&action=kill"
    assert page.request.post(fault, headers={"Origin": "http://127.0.0.1:1"}).status == 403
    # Another local user who has learned the cookie.
    cookie = "{name}={value}".format(**page.context.cookies()[0])
    curl = ["curl", "--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"]
    for uid, status in [(0, "200"), (65534, "401")]:
        assert subprocess.check_output([*curl, "--cookie", cookie, root], user=uid, text=True) == status


def a_rollout_moves(page: Page, kubectl: Kubectl) -> None:
    go(page, "Workloads")
    expect(page.locator("#trees")).to_contain_text("Nothing runs yet")
    kubectl.deploy("web", 2, f"echo '{MARKUP}'; while echo tick $((++i)); do sleep 0.2; done")
    pods = page.locator("#trees li li a")
    expect(page.locator("#trees li li .badge", has_text="Running")).to_have_count(2)
    old = pods.all_inner_texts()
    kubectl("set env deployment/web VERSION=2")
    for name in old:
        expect(page.get_by_role("link", name=name)).to_have_count(0)
    expect(page.locator("#trees li li .badge")).to_have_text(["Running", "Running"])
    page.keyboard.press("/")
    page.keyboard.type("nothing")
    expect(page.locator("#trees")).to_contain_text("No workload or pod matches")
    assert urlsplit(page.url).query == "q=nothing"
    expect(page.get_by_role("searchbox")).to_be_focused()
    page.get_by_role("searchbox").fill("web")
    pods.first.click()


def a_log_follows_and_stays_text(page: Page) -> None:
    log = page.locator("#log")
    expect(log).to_contain_text(MARKUP)
    expect(log).to_contain_text(f"tick {log.inner_text().count('tick') + 3}\n")
    assert log.locator("*").count() == 0
    expect(page.locator("#trace")).to_contain_text("web: first log line")
    expect(page.locator("#events")).to_contain_text("Scheduled")
    expect(page.locator("#containers")).to_contain_text("MiB")


def a_pending_pod_comes_first(page: Page, kubectl: Kubectl) -> None:
    go(page, "Cluster")
    kubectl.deploy("huge", 1, "true", cpu="9999")
    page.locator("#attention").get_by_role("link", name="Deployment default/huge").click()
    page.locator("#findings").get_by_role("link", name="huge-").click()
    expect(page.locator("#why")).to_contain_text("but the pod requests 9999")


def a_custom_kind_has_its_table(page: Page, kubectl: Kubectl) -> None:
    kubectl("apply --filename=-", WIDGETS)
    kubectl("wait --for=condition=Established crd/widgets.test.example")
    go(page, "Kinds")
    page.get_by_label("Kind").select_option(label="widgets.test.example")
    expect(page.locator("#objects")).to_contain_text("No widgets.test.example found")
    widget = {"apiVersion": "test.example/v1", "kind": "Widget", "metadata": {"name": "w"}, "colour": MARKUP}
    kubectl("create --filename=-", json.dumps(widget))
    expect(page.get_by_role("cell", name=MARKUP)).to_be_visible()


def a_long_table_has_pages(page: Page, kubectl: Kubectl) -> None:
    names = [f"w-{number:03}" for number in range(110)]
    widgets = [{"apiVersion": "test.example/v1", "kind": "Widget", "metadata": {"name": name}} for name in names]
    kubectl("delete widget w")
    kubectl("create --filename=-", json.dumps({"apiVersion": "v1", "kind": "List", "items": widgets}))
    shown, pages = page.locator("#objects td:nth-child(2)"), page.get_by_label("Result pages")
    expect(pages).to_contain_text("Page 1 of 3")
    expect(shown).to_have_text(names[:50])
    pages.get_by_role("link", name="Next").click()
    expect(shown).to_have_text(names[50:100])
    kubectl("delete widget w-000")
    expect(shown).to_have_text(names[51:101])
    page.get_by_label("Search").fill("w-109")
    expect(shown).to_have_text(["w-109"])


def no_write_is_lost_with_the_leader(page: Page) -> None:
    go(page, "Failover")
    leader = page.locator("#leader")
    expect(leader).to_contain_text("server-")
    expect(page.locator("#acknowledged")).to_have_text(re.compile(r"\d\d"))
    killed = leader.inner_text()
    page.get_by_role("button", name=f"Kill {killed}").click()
    expect(page.locator(f"#{killed} .badge")).to_have_text("down")
    expect(leader).to_have_text(re.compile(f"^(?!{killed})server-"))
    written = int(page.locator("#acknowledged").inner_text())
    while int(page.locator("#acknowledged").inner_text()) < written + 10:
        expect(page.locator("#acknowledged")).not_to_have_text(page.locator("#acknowledged").inner_text())
    expect(page.locator("#lost")).to_have_text("0")
    for action, state in [("Pause", "paused"), ("Resume", "running")]:
        page.get_by_role("button", name=f"{action} node-2").click()
        expect(page.locator("#node-2 .badge")).to_have_text(state)
    go(page, "Cluster")
    expect(page.locator("#attention")).to_contain_text(killed)


def a_change_is_undone(page: Page, kubectl: Kubectl) -> None:
    go(page, "History")
    kubectl("annotate --filename=- note=<b>bold</b>", kubectl("get deployment/web --output=json"))
    page.locator("#changes li", has_text="<b>bold</b>").get_by_role("link", name="Undo").click()
    expect(page.locator("del", has_text="<b>bold</b>")).to_be_visible()
    page.get_by_role("button", name="Restore").click()
    expect(page.get_by_role("heading", name="History")).to_be_visible()
    assert "bold" not in kubectl("get deployment/web --output=jsonpath={.metadata.annotations}")


def a_killed_server_starts_again(page: Page) -> None:
    go(page, "Failover")
    page.get_by_role("button", name=re.compile("^Start server-")).click()
    go(page, "Cluster")
    expect(page.locator("#figures")).to_contain_text(re.compile(r"Servers up\s*3 of 3"))


def every_page_fits_a_narrow_screen(page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 700})
    for section in ["Cluster", "Workloads", "Kinds", "History", "Failover"]:
        go(page, section)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, section


def a_restricted_user_sees_what_is_allowed(browser: Browser, kontiki: str, kubeconfig: str, kubectl: Kubectl) -> None:
    kubectl("create rolebinding ann --clusterrole=view --user=ann")
    with view_of(kontiki, kubeconfig) as link:
        page = browser.new_page()
        page.goto(link)
        expect(page.locator("#nodes")).to_contain_text("Your kubeconfig does not allow this")
        expect(page.get_by_role("link", name="Failover")).to_have_count(0)
        go(page, "Workloads")
        expect(page.locator("#narrowed")).to_contain_text("only the namespace default")
        expect(page.locator("#trees")).to_contain_text("web")
    expect(page.locator("#connection")).to_contain_text("Disconnected")


def main() -> None:
    ready, (kontiki, program, restricted) = json.loads(sys.argv[1]), sys.argv[2:]
    kubectl = Kubectl(program, ready["kubeconfig"])
    with chromium() as browser, watched_page(browser) as page:
        only_the_first_browser_gets_in(browser, page, ready["ui"])
        a_rollout_moves(page, kubectl)
        a_log_follows_and_stays_text(page)
        a_pending_pod_comes_first(page, kubectl)
        a_custom_kind_has_its_table(page, kubectl)
        a_long_table_has_pages(page, kubectl)
        no_write_is_lost_with_the_leader(page)
        a_change_is_undone(page, kubectl)
        a_killed_server_starts_again(page)
        every_page_fits_a_narrow_screen(page)
        a_restricted_user_sees_what_is_allowed(browser, kontiki, restricted, kubectl)
    print("finished")


if __name__ == "__main__":
    main()
