//go:build linux

package troubles

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A tableFile is where a table is kept.
type tableFile struct{ path, header string }

var (
	errorsFile = tableFile{"testdata/etcd-errors.txt",
		"# The kinds of error that etcd gave. Only runs with UPDATE=1 add to this file; see tests/README.md.\n" +
			"# trouble     role     length operation           error\n"}
	// These rows have no situation, because the table of errors already says when a watch may end.
	responsesFile = tableFile{"testdata/etcd-responses.txt",
		"# The kinds of response that etcd gave to a watch. Only runs with UPDATE=1 add to this file; see tests/README.md.\n"}
)

const (
	short     = "1-2s"
	long      = "3-6s"
	anyLength = "1-6s"
)

// A situation is a trouble, the role that its member had at the beginning, and its length.
type situation struct{ trouble, role, length string }

// calm is the time before the first trouble.
var calm = situation{"none", "-", "-"}

// A row says that an operation has failed in a situation.
type row struct {
	situation
	operation, kind string
}

func (r row) String() string {
	return fmt.Sprintf("%-13s %-8s %-6s %-19s %s", r.trouble, r.role, r.length, r.operation, r.kind)
}

// kindOf removes the details that do not change what a program can do about an error.
func kindOf(err error) string {
	message := status.Convert(err).Message()
	// etcd appends its guess of the cause to a timeout, and ctl puts its own words around an error.
	for _, known := range []error{rpctypes.ErrTimeout, rpctypes.ErrCompacted, context.DeadlineExceeded} {
		if strings.Contains(message, known.Error()) {
			return known.Error()
		}
	}
	if status.Code(err) == codes.Unavailable && transportFailure.MatchString(message) {
		return "the connection was lost"
	}
	return strings.Join(strings.Fields(message), " ")
}

var transportFailure = regexp.MustCompile(`error reading from server|transport|connection (error|was lost|is draining)`)

// A table holds the recorded rows, as lines.
type table struct {
	file  tableFile
	mu    sync.Mutex
	lines []string
}

func readTable(t *testing.T, file tableFile) *table {
	text := strings.TrimPrefix(string(tc.Must(os.ReadFile(file.path))(t)), file.header)
	return &table{file: file, lines: strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })}
}

func (b *table) has(line string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Contains(b.lines, line)
}

// allows also accepts the errors of a short trouble for a long one, which begins in the same way.
func (b *table) allows(r row) bool {
	shorter := r
	shorter.length = short
	return b.has(r.String()) || b.has(shorter.String())
}

func (b *table) add(t *testing.T, lines []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lines = append(readTable(t, b.file).lines, lines...)
	slices.Sort(b.lines)
	b.lines = slices.Compact(b.lines)
	tc.Check(t, os.WriteFile(b.file.path, []byte(b.file.header+strings.Join(b.lines, "\n")+"\n"), 0o644))
}
