# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

"""Follows the advice for an eighth voter."""

# cluster_up 8 -f 0

from advice import advice, healthy, refusal
from files import does
from machines import form, token
from restarts import ctl

ctl("start", *range(1, 9))
form(*range(1, 8))
eighth = token(1)
advice(refusal(8, "join", eighth), "cluster: has seven voters already: join as a learner, with -l")
does(8, "join", "-l", eighth)
advice(refusal(1, "promote", 8), "cluster: has seven voters already: demote one first")
does(1, "demote", "7")
does(1, "promote", "8")
healthy(*range(1, 9))
