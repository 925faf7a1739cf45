"""Makes `print` write each line at once, in every Python program that a test starts.

An unbuffered `print` writes each value and the line end separately. Other threads and processes write to the same file,
so their output could land inside a line that the test waits for.
"""

import builtins
import functools
import io

print_in_pieces = builtins.print


@functools.wraps(print_in_pieces)
def print_at_once(*values, sep=" ", end="\n", file=None, flush=False):
    line = io.StringIO()
    print_in_pieces(*values, sep=sep, end=end, file=line)
    print_in_pieces(line.getvalue(), end="", file=file, flush=flush)


builtins.print = print_at_once
