package wire

// The feature bits that the client uses.
const (
	FeatureReconnect = 1 << iota
	FeatureVersions
	FeatureKeyspaces
	FeatureFailover
	FeatureStreams
	FeatureRepeats
	FeatureCoordination
	FeatureClaims

	// Features has all of them.
	Features = 1<<iota - 1
)

const (
	magic   = "corestne"
	version = 1
)

// AppendHello appends the body of a Hello.
func AppendHello(b []byte, frameSizeMax int, features int64, client string) []byte {
	b = append(append(b, magic...), version, 0, version, 0)
	return AppendText(AppendInts(AppendSizes(b, frameSizeMax), features), client)
}

// A HelloReply has what the client needs to know about a member.
type HelloReply struct {
	Features, ClusterID, MemberID, Identity uint64
	FrameSizeMax, InFlightMax               int
}

// HelloReply reads the response to a Hello.
func (d *Decoder) HelloReply() (h HelloReply) {
	d.Require(string(d.Bytes(8)) == magic && d.Uint(4) == version, "unknown protocol version")
	h.FrameSizeMax = int(d.AtMost(64<<20, 4))
	d.Require(h.FrameSizeMax >= 64<<10, "the frame limit is too low")
	h.Features, h.ClusterID, h.MemberID = d.Uint(8), d.Uint(8), d.Uint(8)
	// The member itself refuses a request above its limits on bytes, operations and watches.
	d.Bytes(8)
	h.InFlightMax = int(min(d.Uint(4), 1<<20))
	d.Bytes(4)
	d.Text()
	if h.Features&FeatureFailover != 0 {
		h.Identity = d.Uint(8)
	}
	return h
}
