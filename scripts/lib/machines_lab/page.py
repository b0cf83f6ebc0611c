"""The commands and files that a reader takes from a page of the manual."""

import re
import textwrap
from pathlib import Path

from .checks import expect

MANUAL = Path(__file__).parents[3] / "docs"
PASSWORD = "correct-horse"


class Page:
    def __init__(self, name: str) -> None:
        self.name = name
        self.text = (MANUAL / name).read_text().replace("PASSWORD", PASSWORD)

    def block(self, beginning: str) -> str:
        """Returns the whole indented block that begins with this text."""
        paragraphs = self.text.split("\n\n")
        blocks = [textwrap.dedent(paragraph) + "\n" for paragraph in paragraphs if paragraph.startswith("    ")]
        return self._only(blocks, beginning)

    def steps(self, heading: str) -> list[str]:
        """Returns the blocks within the numbered steps of a section, in their order."""
        section = self._only(self.text.split("\n## "), heading)
        return [textwrap.dedent(paragraph) + "\n" for paragraph in section.split("\n\n") if paragraph.startswith(" " * 7)]

    def span(self, beginning: str) -> str:
        """Returns the code within a sentence that begins with this text."""
        return self._only(re.findall(r"`([^`\n]+)`", self.text), beginning)

    def line(self, beginning: str) -> str:
        """Returns one command of a block or an example, without its prompt."""
        return self._only(re.findall(r"^ {4,}(?:\$ )?(.+)", self.text, re.MULTILINE), beginning)

    def tasks(self, heading: str) -> list[tuple[str, str]]:
        """Returns the module and the argument of each task in a section's playbook."""
        section = self._only(self.text.split("\n## "), heading)
        return re.findall(r"^    - (\w+): *(.*)", section, re.MULTILINE)

    def _only(self, candidates: list[str], beginning: str) -> str:
        found = {candidate for candidate in candidates if candidate.startswith(beginning)}
        expect(len(found) == 1, f"{self.name} has {len(found)} texts that begin with {beginning!r}")
        return found.pop()
