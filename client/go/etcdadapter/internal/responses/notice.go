package responses

import "slices"

// A Notice is a response of the kind Unasked. corestone may send one to etcd's client before it ends the stream.
type Notice struct {
	// Member is the ID of the sender.
	Member uint64
	// IsOurs is set for corestone's own clients, which never pass a notice on to the program.
	IsOurs         bool
	RequiresLeader bool
	// Next is where the watch would have resumed without the notice.
	Next int64
	// CompactRevision is the highest that any member can have had at the time.
	CompactRevision int64
}

// Evidence holds the IDs of the members that have stopped, or have been behind their leader, during one trouble.
type Evidence struct{ Stopped, Behind []uint64 }

// Excuses reports whether the sender was right to send the notice.
func (e Evidence) Excuses(n Notice) bool {
	if n.IsOurs {
		return false
	}
	// A member that is behind cannot know the compact revision. It ends only the streams that require a leader.
	if n.RequiresLeader && slices.Contains(e.Behind, n.Member) {
		return true
	}
	return slices.Contains(e.Stopped, n.Member) && n.Next < n.CompactRevision
}
