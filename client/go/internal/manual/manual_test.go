// Package manual tests the examples of docs/go-client.md, and the Go recipes of docs/coordination.md.
package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
)

// The page's own commands build its Go code in a new module, and run the first program.
func TestTheExampleRunsOutsideTheCheckout(t *testing.T) {
	checkout, outside := tc.Must(filepath.Abs("../../../.."))(t), t.TempDir()
	page, blocks := tc.Must(os.ReadFile(checkout+"/docs/go-client.md"))(t), map[string]string{}
	for _, match := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		blocks[match[1]] += match[2]
	}
	tc.Check(t, os.WriteFile(outside+"/main.go", []byte(blocks["go"]), 0o600))

	const endpoint = "127.0.0.1:2379"
	tc.Same(t, strings.Count(blocks["sh"], endpoint), 1)
	script := strings.NewReplacer(endpoint, `"$1"`, "../corestone", `"$2"`).Replace(blocks["sh"])
	shell := exec.Command("sh", "-ec", script, "sh", tc.Start(t, tc.Options{}).Endpoints()[0], checkout)
	shell.Dir, shell.Stderr = outside, t.Output()
	tc.Same(t, string(tc.Must(shell.Output())(t)), "hello\n")
	tc.Same(t, strings.Contains(string(tc.Must(os.ReadFile(outside+"/go.sum"))(t)), "grpc"), false)
}
