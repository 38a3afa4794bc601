"""Chaos quotes what a Go program said, and not the stack trace after it."""

import pytest

from kvstore.cluster.recording.run import Line
from kvstore.testing.chaos.output import Panics, last_lines, last_words

ZAP = 'ERROR\tsetup\tproblem running manager\t{"error": "leader election lost"}'
ZAP_STACK = "main.main\n\t/src/cmd/main.go:240\nruntime.main\n\t/go/src/runtime/proc.go:290"
DUMP = """
goroutine 1 [running]:
main.(*Reconciler).Reconcile(0xc0001, {0x1d, 0xc0002}, {{0x0, 0x7}})
\t/src/controller.go:41 +0x1d
...3 frames elided...
created by main.start[...] in goroutine 7
\t/my src/main.go:12 +0x5b

goroutine 9 gp=0xc0 m=nil [chan receive, 2 minutes]:
runtime.goexit({})
\t/go/src/runtime/asm_amd64.s:1700 +0x1 fp=0xc0 sp=0xc0 pc=0x47
rax    0x0"""
FATAL = 'F0102 15:04:05.000000       1 server.go:336] "Leaderelection lost"'
NIL = "runtime error: invalid memory address or nil pointer dereference"


def lines(text):
    return [Line(number, line.encode()) for number, line in enumerate(text.split("\n"))]


@pytest.mark.parametrize(
    ("said", "rest"),
    [
        (ZAP, f"\n{ZAP_STACK}"),
        (ZAP, f"\n{ZAP_STACK}\nexit status 1"),
        (f"panic: {NIL}", f"\n[signal SIGSEGV: segmentation violation code=0x1]\n{DUMP}"),
        (FATAL, DUMP * 50),
        ("lost", ""),
        ("    failed at main.go:12: lost", ""),
        ('Traceback (most recent call last):\n  File "a.py", line 1\nKeyError', ""),
    ],
)
def test_the_last_words_are_the_last_line_outside_a_stack_trace(said, rest):
    assert last_words(lines(f"starting\n{said}{rest}"), 10_000) == said.rpartition("\n")[2]


def test_the_last_words_in_json_lack_their_stack_trace():
    line = r'{"msg":"lost","stacktrace":"main.main\n\t/src/\"a\"/main.go:240"}'
    assert last_words(lines(line), 1) == '{"msg":"lost"}'


def test_the_next_start_has_no_say_in_the_last_words():
    assert last_words(lines("lost\nstarting"), 1) == "lost"
    assert last_words(lines(ZAP_STACK), 10) == ""


@pytest.mark.parametrize("text", ["a\n\nb", "a\n" * 20 + f"{ZAP}\n{ZAP_STACK}", DUMP * 2])
def test_the_last_lines_stay_as_they_are_unless_a_trace_hides_what_was_said(text):
    assert last_lines(lines(text), 10) == text.split("\n")[-10:]


def test_a_trace_that_would_fill_the_last_lines_is_cut_to_its_top():
    shown = last_lines(lines(f"one\ntwo\n{ZAP}\n{ZAP_STACK}\npanic: {NIL}\n{DUMP * 3}"), 10)
    assert shown[:3] == ["two", ZAP, f"panic: {NIL}"]
    assert shown[3:] == [*DUMP.split("\n")[1:7], "[28 more lines of stack traces]"]


@pytest.mark.parametrize(
    "line",
    [
        f'2026-01-02T15:04:05Z\tERROR\tObserved a panic\t{{"name": "a", "panic": "{NIL}", "b": 1}}',
        f'{{"level":"error","msg":"Observed a panic","panic":"{NIL}","stacktrace":"goroutine 1"}}',
        f'E0102 15:04:05.0 1 panic.go:262] "Observed a panic" panic="{NIL}" stacktrace=<',
        f"E0102 15:04:05.0 1 runtime.go:79] Observed a panic: {NIL}",
        f'2026-01-02T15:04:05Z\tINFO\tObserved a panic in reconciler: {NIL}\t{{"name": "a"}}',
        f'{{"level":"info","msg":"Observed a panic in reconciler: {NIL}","name":"a"}}',
    ],
)
def test_a_recovered_panic_is_counted_once_in_any_format(line):
    panics = Panics()
    error = f'ERROR\tReconciler error\t{{"error": "panic: {NIL} [recovered]"}}'
    panics.read([b"starting"], 1)
    panics.read([line.encode(), error.encode()], 2)
    panics.read([b"Observed a panic: another"], 3)
    assert panics == Panics(2, 2, NIL)


@pytest.mark.parametrize("mark", [b"[recovered]", b"[recovered, repanicked]"])
def test_a_panic_that_is_logged_and_then_ends_the_process_was_not_recovered(mark):
    panics = Panics()
    panics.read([b"Observed a panic: boom"], 1)
    panics.read([b"panic: boom " + mark], 2)
    assert panics.count == 0
