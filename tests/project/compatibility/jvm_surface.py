"""List the public declarations of compiled JVM classes.

`released_jvm.txt` is this list for the last release. Only a release changes the file, with `make public-names`.
"""

import re
import subprocess
import sys
from pathlib import Path


def surface(classes: Path) -> set[str]:
    """Return a line for each public class, for each of its supertypes, and for each member."""
    files = [file for file in classes.rglob("*.class") if "-" not in file.name]
    listing = subprocess.check_output(["javap", "-J-XX:TieredStopAtLevel=1", "-protected", *files], text=True)
    lines = set()
    for header, body in re.findall(r"^public (.*) \{\n((?:  .*\n)*)\}", listing, re.MULTILINE):
        # A class that stops being final breaks nothing.
        modifiers, sort, name, supertypes = re.fullmatch(r"(.*?)(class|interface) (\S+)(.*)", header).groups()
        lines.add(f"{name}: {sort}")
        lines |= set() if "final" in modifiers else {f"{name}: open"}
        lines |= {f"{name}: is {each}" for each in re.split(r" extends | implements |,", supertypes) if each}
        lines |= {f"{name}: {member.strip(' ;')}" for member in body.splitlines()}
    return lines


if __name__ == "__main__":
    print(*sorted(set().union(*(surface(Path(each)) for each in sys.argv[1:]))), sep="\n")
