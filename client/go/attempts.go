package corestone

import (
	"errors"
	"time"

	"corestone.example/corestone/internal/wire"
)

// attempts is what a write knows about its copies.
//
// Invariants:
//   - Once a copy may have been applied, only the log's verdict on the same stamp is a definite result.
//   - Such a write is sent again only with that stamp, to the same cluster and as the same user, unless it
//     is a grant or a revocation without a stamp.
type attempts struct {
	stamper *stamper // nil unless the call may get a stamp
	stamp   stamp    // the zero value if it has none
	first   *conn    // of the first copy that may have been applied
	sentAt  time.Time

	isSent    bool // the latest copy was queued on its connection
	isSettled bool // the latest copy has failed in the log
	isInDoubt bool // a copy may have been applied
}

// stampFor prepares the trailer of the copy that is about to be queued on a connection.
func (k *call) stampFor(c *conn) error {
	if !k.isInDoubt {
		k.endStamp()
		if k.first = c; k.opcode == wire.LeaseGrant || k.opcode == wire.ExtendedTxn {
			k.sentAt = time.Now()
		}
		if epoch := c.stay.epochs[k.shard].Load(); epoch != 0 {
			k.stamp = k.stamper.begin(epoch)
		}
	} else if k.isStamped() && (c.stay != k.first.stay || c.userName() != k.first.userName()) {
		return errors.New("corestone: the client has lost its connection, and has another cluster or user now")
	}
	if k.hasTrailer = k.isStamped(); k.hasTrailer {
		k.stamp.encode(&k.trailer, k.isInDoubt)
	}
	return nil
}

func (a *attempts) isStamped() bool { return a.stamp.writer != 0 }

func (a *attempts) endStamp() {
	if a.isStamped() {
		a.stamper.end(a.stamp)
		a.stamp = stamp{}
	}
}

// onFailure records the error of a write's latest copy, and reports whether to send another.
func (k *call) onFailure(err error) bool {
	if k.isSettled && k.isStamped() {
		if errors.Is(err, errForgotten) {
			k.stamper.onForgotten(k.stamp)
			return !k.isInDoubt
		}
		k.isInDoubt = leavesOutcomeOpen(err)
		return false
	}
	k.isInDoubt = k.isInDoubt || k.isSent && err != errNotSent && leavesOutcomeOpen(err)
	isSafe := k.isStamped() || k.opcode == wire.LeaseGrant || k.opcode == wire.LeaseRevoke
	return k.isInDoubt && isSafe && (isTransient(err) || refusalIn(err).Code == codeResourceExhausted)
}

// mayHaveMetItself reports whether a refusal may be due to an earlier copy, because the copies had no stamp.
func (a *attempts) mayHaveMetItself() bool { return a.isInDoubt && !a.isStamped() }

// conclude returns the error with which a call ends.
func (a *attempts) conclude(err error) error {
	if !a.isInDoubt {
		return err
	}
	// The code of a later copy's refusal would claim that nothing has changed.
	if !leavesOutcomeOpen(err) {
		err = &Error{codeUnavailable, "corestone: the write may have taken effect, and repeating it has failed: " + err.Error()}
	}
	return outcomeUnknown(err)
}
