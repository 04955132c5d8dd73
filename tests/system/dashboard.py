"""Reads and operates the dashboard in a browser."""

from __future__ import annotations

import json

from tests.system.browser import Browser
from tests.system.cluster_harness import ClusterNode

# This script lists each visible text that has too little contrast with its background (WCAG 2.2, AA).
FAINT = """(() => {
  const part = (value) => ((value /= 255) <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
  const light = ([r, g, b]) => 0.2126 * part(r) + 0.7152 * part(g) + 0.0722 * part(b);
  const colour = (text) => (text.match(/[\\d.]+/g) ?? [0, 0, 0, 0]).map(Number);
  const found = [];
  const walk = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walk.nextNode()) {
    const element = walk.currentNode.parentElement;
    const box = element.getBoundingClientRect();
    if (!walk.currentNode.data.trim() || !element.checkVisibility() || box.right < 0) continue;
    if (element.closest("svg, noscript, :disabled")) continue;
    const style = getComputedStyle(element);
    let behind = element;
    while (behind && colour(getComputedStyle(behind).backgroundColor)[3] === 0) behind = behind.parentElement;
    const ground = behind ? colour(getComputedStyle(behind).backgroundColor) : [255, 255, 255];
    const [high, low] = [light(colour(style.color)), light(ground)].sort((a, b) => b - a);
    const size = parseFloat(style.fontSize);
    const least = size >= 24 || (size >= 18.66 && Number(style.fontWeight) >= 700) ? 3 : 4.5;
    const ratio = (high + 0.05) / (low + 0.05);
    if (ratio < least) found.push(`${ratio.toFixed(2)}: ${walk.currentNode.data}`);
  }
  return found;
})()"""


def address(node: ClusterNode, path: str = "") -> str:
    return f"http://{node.host}:{node.http_port}/{path}"


def wait_for_text(page: Browser, text: str, selector: str = "main") -> None:
    page.wait(f"document.querySelector({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")


def click(page: Browser, text: str) -> None:
    """Press the button with this text, once it is enabled."""
    buttons = "[...document.querySelectorAll('button:enabled')]"
    found = f"{buttons}.find((one) => one.innerText.trim() === {json.dumps(text)})"
    page.wait(f"Boolean({found})")
    page.run(f"{found}.click()")
