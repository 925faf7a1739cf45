"""The output of a test's programs."""

import sys

from processes import Program

INTERRUPTED_PRINT = """
import sys

class Order:
    def __str__(self):
        print("a log record", file=sys.stderr)
        print("another handler")
        return "order"

print("eu", Order())
"""


def test_no_other_output_lands_inside_a_printed_line():
    with Program(sys.executable, "-c", INTERRUPTED_PRINT) as program:
        assert program.finish().splitlines() == ["a log record", "another handler", "eu order"]
