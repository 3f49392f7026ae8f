"""An SVG picture of a history: the steps from left to right, with the write gaps and lost writes of each instance."""

from tests.e2e.chaos.history import History
from tests.e2e.chaos.plan import COMMANDS, INSTANCES, SPEC_CHANGES

WIDTH, LEFT, RIGHT, TOP, LANE = 1000, 70, 60, 170, 56
BOTTOM = TOP + LANE * len(INSTANCES)
MIN_GAP_S = 1
FAULT, CHANGE, GAP, LOST, VIOLATION = "#fbe3c0", "#d5e6f7", "#333333", "#8a3ffc", "#d00000"
LEGEND = {
    FAULT: "fault",
    CHANGE: "spec change",
    GAP: f"write gap above {MIN_GAP_S} s",
    LOST: "lost writes, not confirmed",
    VIOLATION: "violated guarantee",
}


def render(history: History, title: str) -> str:
    """Return the SVG document of a history that has at least one step."""
    start_s, end_s = history.outcomes[0].started_s, history.outcomes[-1].ended_s

    def x(seconds: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * (seconds - start_s) / (end_s - start_s)

    lanes = {name: TOP + LANE * index + LANE // 2 for index, name in enumerate(INSTANCES)}
    shapes, labels = [_box(0, WIDTH, 0, BOTTOM + 60, "white")], [_text(10, 22, title, more='font-size="15"')]
    for outcome in history.outcomes:
        left, action = x(outcome.started_s), outcome.step.action
        shapes.append(
            _box(left, x(outcome.healed_s), TOP, BOTTOM - TOP, CHANGE if action in SPEC_CHANGES | COMMANDS else FAULT)
        )
        color = VIOLATION if any(history.violations(outcome)) else GAP
        labels.append(_text(left + 6, TOP - 4, str(action), color, f'transform="rotate(-60 {left + 6:.0f} {TOP - 4})"'))
        for name, y in lanes.items():
            gaps = [(start, end) for start, end in history.gaps(outcome, name) if end - start > MIN_GAP_S]
            shapes += [_box(x(start), x(end), y - 6, 12, GAP) for start, end in gaps]
            if gaps:
                start, end = max(gaps, key=lambda gap: gap[1] - gap[0])
                labels.append(_text(x(start), y - 10, f"{end - start:.0f}s"))
            if lost := [write for write in outcome.lost if write.client.instance == name]:
                color = VIOLATION if any(outcome.is_guaranteed(write) for write in lost) else LOST
                shapes += [_box(x(write.sent_s), x(write.sent_s) + 2, y + 7, 5, color) for write in lost]
                labels.append(_text(left, y + 23, str(len(lost)), color))
    for name, y in lanes.items():
        labels += [_text(10, y + 4, name), _box(LEFT, WIDTH - RIGHT, y, 0.5, GAP)]
    labels += [_text(x(start_s + s), BOTTOM + 16, f"{s // 60} min") for s in range(0, int(end_s - start_s), 120)]
    for index, (color, meaning) in enumerate(LEGEND.items()):
        left = LEFT + 180 * index
        labels += [_box(left, left + 12, BOTTOM + 34, 12, color), _text(left + 17, BOTTOM + 44, meaning)]
    attributes = f'viewBox="0 0 {WIDTH} {BOTTOM + 60}" font-family="sans-serif" font-size="11"'
    return "\n".join(
        [f'<svg xmlns="http://www.w3.org/2000/svg" {attributes}>', *dict.fromkeys(shapes), *labels, "</svg>\n"]
    )


def _box(left: float, right: float, top: float, height: float, color: str) -> str:
    return f'<rect x="{left:.0f}" y="{top}" width="{max(1, right - left):.0f}" height="{height}" fill="{color}"/>'


def _text(x: float, y: float, text: str, color: str = GAP, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y}" fill="{color}" {more}>{text}</text>'
