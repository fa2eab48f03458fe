//go:build linux

package troubles

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
)

var (
	onEtcd = flag.Bool("etcd", false, "run CORESTONE_TEST_ETCD instead of CORESTONE_TEST_BINARY")
	only   = flag.String("trouble", "", "replace each trouble of a seed with this one")
)

// A host changes its thread for good, so it must not get the main one.
func init() { runtime.LockOSThread() }

// TestMain runs the tests in a new network namespace, so that they change nothing in the machine's.
func TestMain(m *testing.M) {
	const isolatedName = "troubles-isolated"
	if os.Args[0] == isolatedName {
		os.Exit(m.Run())
	}
	child := exec.Command("/proc/self/exe", os.Args[1:]...)
	child.Args[0], child.Stdout, child.Stderr = isolatedName, os.Stdout, os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := child.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "running the tests in a network namespace:", err)
		os.Exit(1)
	}
}

func TestTroublesGiveOnlyEtcdsErrorsAndResponses(t *testing.T) {
	var first, end int
	tc.Must(fmt.Sscanf(cmp.Or(os.Getenv("CORESTONE_TEST_SEEDS"), "0..1"), "%d..%d", &first, &end))(t)
	tc.Same(t, first < end, true)
	isUpdate := os.Getenv("UPDATE") == "1"
	if isUpdate && !*onEtcd {
		t.Fatal("only etcd's errors and responses may be recorded; add -etcd")
	}
	allowedErrors, allowedResponses := readTable(t, errorsFile), readTable(t, responsesFile)
	startRouter(t)
	for seed := first; seed < end; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			j, y, starvation := newJournal(t), newTally(t), measureStarvation(t)
			// A seed that ends early still reports its errors.
			defer func() {
				j.log("the longest wait for a CPU was %v", starvation())
				if isUpdate && starvation() > starvationLimit {
					t.Error("the machine was too busy, so this seed is not recorded; lower CORESTONE_TEST_PARALLEL")
				}
				if isUpdate && !t.Failed() {
					allowedErrors.add(t, j.lines())
					allowedResponses.add(t, y.kinds())
				}
				j.judge(allowedErrors)
				y.judge(allowedResponses)
			}()
			runSeed(t, seed, j, y)
		})
	}
}

func runSeed(t *testing.T, seed int, j *journal, y *tally) {
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	c := startCluster(t, seed%3 != 2)
	s := &scene{t: t, random: random, cluster: c, journal: j, tally: y, load: startWorkload(t, c, j, y)}
	s.play(seed)
	s.load.verify()
}
