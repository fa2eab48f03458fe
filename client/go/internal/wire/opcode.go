package wire

// An Opcode is the kind of a message.
type Opcode uint8

// The messages that a client sends.
const (
	Hello           Opcode = 0x01
	Authenticate    Opcode = 0x03
	Conditions      Opcode = 0x04
	History         Opcode = 0x05
	Cancel          Opcode = 0x06
	Range           Opcode = 0x10
	Put             Opcode = 0x11
	DeleteRange     Opcode = 0x12
	Txn             Opcode = 0x13
	Compact         Opcode = 0x14
	RangeStream     Opcode = 0x15
	RangeCredit     Opcode = 0x16
	ExtendedTxn     Opcode = 0x17
	List            Opcode = 0x18
	Fence           Opcode = 0x19
	WatchCreate     Opcode = 0x20
	WatchCancel     Opcode = 0x21
	WatchProgress   Opcode = 0x22
	WatchCredit     Opcode = 0x23
	LeaseGrant      Opcode = 0x30
	LeaseRevoke     Opcode = 0x31
	LeaseKeepAlive  Opcode = 0x32
	LeaseTimeToLive Opcode = 0x33
	Leases          Opcode = 0x34
	MemberList      Opcode = 0x41
	Versions        Opcode = 0x47
	KeyspaceSelect  Opcode = 0x50
	KeyspaceLeader  Opcode = 0x51
	KeyspaceCreate  Opcode = 0x52
	KeyspaceList    Opcode = 0x53
	KeyspaceDrop    Opcode = 0x54
)

// The messages that a member sends, besides the Reply to each request.
const (
	RangeChunk      Opcode = 0x96
	WatchCreated    Opcode = 0xa0
	WatchCanceled   Opcode = 0xa1
	WatchProgressed Opcode = 0xa2
	WatchEvents     Opcode = 0xa4
	WatchFragment   Opcode = 0xa5
	Error           Opcode = 0xf0
	Reconnect       Opcode = 0xf1
	GoAway          Opcode = 0xf2
	Settled         Opcode = 0xf3
	Receiving       Opcode = 0xf4
)

// Reply returns the opcode of a request's response.
func (o Opcode) Reply() Opcode { return o | 0x80 }

// TakesStamp reports whether a request may have a stamp as its trailer.
func (o Opcode) TakesStamp() bool {
	return o == Put || o == DeleteRange || o == Txn || o == ExtendedTxn || o == LeaseGrant || o == LeaseRevoke
}

// IsCancelable reports whether a member can give up a request, even if that is not treated as a write.
func (o Opcode) IsCancelable() bool {
	return o == Range || o == RangeStream || o == Txn || o == ExtendedTxn || o == List || o == Fence
}
