"""Runs each scenario in namespaces of its own, and checks that together they run every example."""

import inspect
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import examples
import hosts
from not_run import NOT_RUN
from scenarios import damage, kubernetes, move, operate, recover, start, upgrade

SCENARIOS = {
    name.removeprefix("test_"): function
    for module in [kubernetes, damage, start, move, operate, recover, upgrade]
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if name.startswith("test_")
}


def run_inside(name):
    """Prints the places of the examples that passed or, after a failure, what each command printed."""
    hosts.prepare_namespaces()
    try:
        SCENARIOS[name]()
    except Exception:
        # Of a repeated command, only the last run is shown.
        for title, process in {str(process): process for process in hosts.processes}.items():
            lines = [line[:400] for line in process.output().splitlines()[-15:]]
            print(title, *lines, sep="\n  | ", file=sys.stderr)
        raise
    print(*examples.passed)


def run_isolated(name):
    began = time.monotonic()
    unshare = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child"]
    command = [*unshare, sys.executable, __file__, "--inside", name]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    verdict = "FAILED" if result.returncode else "ok"
    print(f"{result.stderr}{name}: {verdict} after {time.monotonic() - began:.1f} s", flush=True)
    return result


def check_coverage(passed):
    left = [example for example in examples.all_examples() if example.place not in passed]
    for beginning, reason in NOT_RUN.items():
        excused = next((example for example in left if example.code.startswith(beginning)), None)
        if not excused:
            sys.exit(f"{beginning} is run, or gone from the manual; remove it from not_run.py")
        left.remove(excused)
        print(f"{excused.place} is not run. {reason}")
    if left:
        places = ", ".join(example.place for example in left)
        sys.exit(f"no scenario runs {places}; extend one, or give the reason in not_run.py")
    print(f"{len(passed)} examples passed")


def main(names):
    if not SCENARIOS.keys() >= set(names):
        sys.exit(f"the scenarios are: {' '.join(SCENARIOS)}")
    chosen = names or list(SCENARIOS)
    # A scenario spends most of its time waiting for elections and checkpoints.
    with ThreadPoolExecutor(max_workers=3) as pool:
        results = dict(zip(chosen, pool.map(run_isolated, chosen), strict=True))
    if failed := [name for name, result in results.items() if result.returncode]:
        sys.exit(f"to repeat the failures, run: tests/manual/run.sh {' '.join(failed)}")
    if not names:
        check_coverage({place for result in results.values() for place in result.stdout.split()})


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        run_inside(sys.argv[2])
    else:
        main(sys.argv[1:])
