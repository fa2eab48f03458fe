// Lets etcd's robustness tests read a corestone member's Raft log, by converting the output of
// `corestone inspect log` to etcd's WAL types. etcd.sh copies this file into etcd's sources.

package report

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"

	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
)

// One line of output: an entry or, on the last line, the commit index.
type logLine struct {
	Index   uint64
	Term    uint64
	Request json.RawMessage
	Commit  *uint64
}

// ReadWAL reads all entries of a stopped or running member.
func ReadWAL(_ *zap.Logger, dataDir string) (*raftpb.HardState, []*raftpb.Entry, error) {
	printed, err := exec.Command(os.Getenv("CORESTONE"), "inspect", "log", dataDir).Output()
	if err != nil {
		return nil, nil, fmt.Errorf("inspect log %s: %w", dataDir, err)
	}
	state := &raftpb.HardState{}
	var entries []*raftpb.Entry
	lines := bufio.NewScanner(bytes.NewReader(printed))
	lines.Buffer(nil, math.MaxInt32)
	for lines.Scan() {
		var line logLine
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			return nil, nil, err
		}
		if line.Commit != nil {
			state.Commit = line.Commit
			continue
		}
		entry := &raftpb.Entry{Index: &line.Index, Term: &line.Term}
		if entry.Data, err = requestOf(line.Request); err != nil {
			return nil, nil, fmt.Errorf("entry %d: %w", line.Index, err)
		}
		entries = append(entries, entry)
	}
	return state, entries, lines.Err()
}

// Converts a JSON request to protobuf. Entries that etcd's tests do not need have no request.
func requestOf(text json.RawMessage) ([]byte, error) {
	if text == nil {
		return nil, nil
	}
	var request etcdserverpb.InternalRaftRequest
	if err := protojson.Unmarshal(text, &request); err != nil {
		return nil, err
	}
	return proto.MarshalOptions{Deterministic: true}.Marshal(&request)
}
