"""The guards that docs/tenants.md tells an administrator to set up, read from that page."""

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/tenants.md"


def find(pattern: str) -> str:
    if found := re.search(pattern, PAGE.read_text(), re.DOTALL):
        return found[1]
    raise SystemExit(f"error: nothing in {PAGE} matches {pattern}")


def pairs(text: str) -> dict[str, str]:
    return dict(pair.split("=") for pair in text.split(","))


NAMESPACE_LABELS = pairs(find(r"kubectl label namespace team (\S+)"))
QUOTA = pairs(find(r"create quota team --hard=(\S+)"))
ROLE = find(r"--clusterrole=(\S+)")
PLUGINS = find(r"--enable-admission-plugins=(\S+)")
ADMISSION_CONFIGURATION = find(r"```yaml\n(.*?)```")
