"""What can be done on an object's page."""

import json

from browser import Kubectl
from faults import deployment, secret
from playwright.sync_api import Page, expect

SCRIPT = r"""
    printf '\033[32mINFO\033[0m <i>started</i>\nother line\n'
    [ -e /state/again ] || { : >/state/again; echo first run; exit 3; }
    exec sleep 600
"""


def open_object(page: Page, root: str, kind: str, name: str) -> None:
    page.goto(f"{root}/kinds?kind={kind}&namespace=default")
    page.get_by_role("link", name=name).click()
    expect(page.locator("#connection")).to_have_text("Live")


def field(kubectl: Kubectl, path: str) -> str:
    return kubectl(f"get deployment/app --output=jsonpath={{{path}}}")


def a_log_has_colours_a_filter_and_a_past(page: Page, root: str, kubectl: Kubectl) -> None:
    volumes = {"volumes": [{"name": "state", "emptyDir": {}}]}
    app = deployment("app", SCRIPT, volumes, volumeMounts=[{"name": "state", "mountPath": "/state"}])
    kubectl("apply --filename=-", json.dumps(app))
    open_object(page, root, "v1/pods", "app-")

    log = page.locator("#log")
    expect(page.locator("#containers")).to_contain_text("last after Error with exit code 3")
    expect(page.locator("#containers .badge")).to_have_text("Running")
    page.get_by_label("Filter").fill("STARTED")
    expect(log).to_have_text("INFO <i>started</i>\n")
    expect(log.locator(".fg2")).to_have_text("INFO")
    page.get_by_label("Filter").fill("")
    page.get_by_label("Run").select_option(label="Before the last restart")
    expect(log).to_contain_text("first run")


def a_shell_starts_only_with_a_click(page: Page) -> None:
    sockets = []
    page.on("websocket", lambda socket: sockets.append(socket.url))
    page.get_by_role("link", name="Shell").click()
    page.wait_for_load_state()
    assert not sockets
    page.get_by_role("button", name="Start a shell").click()

    screen = page.locator("#screen")
    expect(screen).to_contain_text("#")
    page.keyboard.type("printf '\\033[31m<b>%s\\033[0m\\n' $((6 * 7))x")
    page.keyboard.press("Backspace")
    page.keyboard.press("Enter")
    expect(screen.locator(".fg1")).to_have_text("<b>42")
    page.keyboard.type("(echo sleeping$((1 + 1)); exec sleep 600)\n")
    expect(screen).to_contain_text("sleeping2")
    page.keyboard.press("Control+c")
    page.keyboard.type("exit 0\n")
    expect(page.locator("#state")).to_have_text("The shell has ended.")

    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Origin": "http://127.0.0.1:1"}
    assert page.request.get(sockets[0].replace("ws:", "http:", 1), headers=upgrade).status == 403


def a_workload_is_scaled_and_restarted(page: Page, kubectl: Kubectl) -> None:
    page.get_by_role("link", name="Back to the pod").click()
    page.locator("#facts").get_by_role("link", name="ReplicaSet app-").click()
    page.locator("#facts").get_by_role("link", name="Deployment app").click()
    expect(page.locator("#events")).to_contain_text("ScalingReplicaSet")

    action = page.locator("#delete form").evaluate("form => form.action")
    assert page.request.post(action, headers={"Origin": "http://127.0.0.1:1"}).status == 403
    assert page.request.get(action).status == 405

    page.get_by_label("Replicas").fill("2")
    page.get_by_role("button", name="Scale").click()
    expect(page.locator("#changes ins")).to_contain_text(["replicas: 2"])
    page.get_by_role("button", name="Restart").click()
    expect(page.locator("#yaml")).to_contain_text("restartedAt")
    kubectl("rollout status deployment/app")


def an_edit_is_planned_before_it_is_saved(page: Page, kubectl: Kubectl) -> None:
    def plan(old: str, new: str) -> None:
        editor = page.get_by_label("YAML")
        assert old in editor.input_value()
        editor.fill(editor.input_value().replace(old, new))
        page.get_by_role("button", name="Show the plan").click()

    page.get_by_role("link", name="Edit…").click()
    plan("replicas: 2", "replicas: [</textarea>")
    expect(page.get_by_role("alert")).to_contain_text("line")
    plan("replicas: [</textarea>", "replicas: -1")
    expect(page.locator(".notice.bad")).to_contain_text("would be refused")
    expect(page.get_by_role("button", name="Save")).to_have_count(0)
    page.get_by_role("button", name="Back to the editor").click()
    plan("replicas: -1", "replicas: 1")
    expect(page.locator("main li")).to_contain_text(["delete app-"])
    assert field(kubectl, ".spec.replicas") == "2"

    kubectl("label deployment/app by=another")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("changed since the plan")
    page.get_by_role("button", name="Show the plan").click()
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#yaml")).to_contain_text("by: another")
    assert field(kubectl, ".spec.replicas") == "1"


def a_deletion_is_asked_for_and_undone(page: Page, root: str, kubectl: Kubectl) -> None:
    kubectl("create namespace lost")
    kubectl("create --namespace=lost --filename=-", json.dumps(secret("key", word="aG9yc2U=")))
    page.goto(f"{root}/object?kind=v1/secrets&namespace=lost&name=key")
    expect(page.locator("#yaml")).to_contain_text("word: (hidden)")

    open_object(page, root, "v1/namespaces", "lost")
    page.get_by_text("Delete…").click()
    page.get_by_role("button", name="Delete").click()
    expect(page.locator("#object")).to_contain_text("It does not exist")
    page.goto(f"{root}/history")
    page.locator("#changes li", has_text="deleting").first.get_by_role("link", name="Undo").click()
    page.get_by_role("button", name="Restore 2 objects").click()
    expect(page.get_by_role("heading", name="History")).to_be_visible()
    assert kubectl("get --namespace=lost secret/key --output=jsonpath={.data.word}") == "aG9yc2U="


def a_table_is_sorted(page: Page, root: str) -> None:
    page.goto(f"{root}/kinds?kind=v1/namespaces&q=kube-")
    names = page.locator("#objects td:first-child")
    ascending = ["kube-node-lease", "kube-public", "kube-system"]
    for expected in [ascending, ascending[::-1]]:
        page.get_by_role("link", name="Name", exact=True).click()
        expect(names).to_have_text(expected)


def a_reader_can_change_nothing(page: Page, root: str, kubectl: Kubectl) -> None:
    open_object(page, root, "v1/pods", "app-")
    page.get_by_role("link", name="Shell").click()
    page.get_by_role("button", name="Start a shell").click()
    expect(page.locator("#state")).to_contain_text('"ann" cannot')

    open_object(page, root, "apps/v1/deployments", "app")
    generation = field(kubectl, ".metadata.generation")
    page.get_by_role("button", name="Restart").click()
    expect(page.locator(".notice.bad")).to_contain_text('"ann" cannot patch')
    assert field(kubectl, ".metadata.generation") == generation


def objects_are_worked_on(page: Page, root: str, kubectl: Kubectl) -> None:
    a_log_has_colours_a_filter_and_a_past(page, root, kubectl)
    a_shell_starts_only_with_a_click(page)
    a_workload_is_scaled_and_restarted(page, kubectl)
    an_edit_is_planned_before_it_is_saved(page, kubectl)
    a_deletion_is_asked_for_and_undone(page, root, kubectl)
    a_table_is_sorted(page, root)
