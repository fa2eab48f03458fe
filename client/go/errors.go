package corestone

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// Test for these errors with [errors.Is].
var (
	// ErrOutcomeUnknown marks a write that may have taken effect, or may still do so. A write
	// that fails with any other error has changed nothing.
	//
	// Make the write conditional if you may have to repeat it. The outcome is unknown if the context
	// ends first; if the cluster was replaced, the user or its access changed, or the cluster forgot
	// the client before the write was repeated; or if the client does not repeat this kind of write.
	// If the error says that the write was applied, only its response is missing, so do not repeat it.
	ErrOutcomeUnknown = errors.New("the write may still take effect")
	// ErrClosed says that the client or the watch was closed.
	ErrClosed = errors.New("corestone: closed")
	// ErrExpired says that a lease may have expired, or that a lock or a job is no longer held.
	ErrExpired = errors.New("corestone: the lease or the lock has ended")
	// ErrLocked is returned by [Session.TryLock].
	ErrLocked = errors.New("corestone: the lock is taken")
	// ErrInterrupted says that a member has failed in the middle of a [Client.Scan].
	ErrInterrupted = errors.New("the scan is incomplete, so begin it again")

	// ErrCompacted says that a revision is no longer in the history.
	ErrCompacted error = &Error{codeOutOfRange, "etcdserver: mvcc: required revision has been compacted"}
	// ErrLeaseNotFound says that a lease has expired, was revoked, or never existed.
	ErrLeaseNotFound error = &Error{codeNotFound, "etcdserver: requested lease not found"}
	// ErrNoLeader says that the member has no leader. See [WithRequireLeader].
	ErrNoLeader error = &Error{codeUnavailable, "etcdserver: no leader"}

	// ErrOutOfBounds says that a sum would be outside its [Bounds].
	ErrOutOfBounds error = &Error{codeOutOfRange, "corestone: the sum is outside its bounds, so nothing was changed"}
	// ErrOverflow says that a sum would not fit in an int64.
	ErrOverflow error = &Error{codeOutOfRange, "corestone: the sum does not fit in 64 bits, so nothing was changed"}
	// ErrNotANumber says that the key of an [AddRequest] has a value that is no decimal int64.
	ErrNotANumber error = &Error{codeFailedPrecondition, "corestone: the counter's value is not a decimal integer " +
		"of 64 bits, so nothing was changed; put a number there, or delete the key"}
	// ErrSuffixesTaken says that all keys exist which an [AppendRequest] could create.
	ErrSuffixesTaken error = &Error{codeFailedPrecondition, "corestone: other keys have the names that this append " +
		"would use, so nothing was changed; delete them, or append under another prefix"}
	// ErrFenced says that the store has refused a call of a [Fenced]. Its lock is no longer held,
	// or was taken before a restore or a promotion. Release the lock, and take it again.
	ErrFenced error = &Error{codeFailedPrecondition, "corestone: the lock is no longer held, or was taken before a " +
		"restore or a promotion, so its fence has refused the call; release the lock, and take it again"}
	// ErrMemberTooOld says that the client has reached only members of a release before 0.2.4.
	ErrMemberTooOld error = &Error{codeUnimplemented, "corestone: this member runs a release before 0.2.4; " +
		"upgrade the member, or use a client of its release"}
	// ErrBacklog says that an append was refused, because the store is near its quota or its limit on keys.
	// Consumers can still take and finish jobs. The error that matches it says what to do.
	ErrBacklog error = &Error{codeResourceExhausted, "corestone: appends are paused"}
	// ErrNoPermits says that a semaphore has no permits. See [Client.SetPermits].
	ErrNoPermits error = &Error{codeFailedPrecondition, "corestone: the semaphore has no permits; set their number first"}
)

var (
	errTooLarge       = &Error{codeInvalidArgument, "etcdserver: request is too large"}
	errTooManyOps     = &Error{codeInvalidArgument, "etcdserver: too many operations in txn request"}
	errSortOption     = &Error{codeInvalidArgument, "etcdserver: invalid sort option"}
	errLearner        = &Error{codeFailedPrecondition, "etcdserver: rpc not supported for learner"}
	errAuthNotEnabled = &Error{codeFailedPrecondition, "etcdserver: authentication is not enabled"}
	errTooMany        = &Error{codeResourceExhausted, "etcdserver: too many requests"}
	errTooManyWatches = &Error{codeResourceExhausted, "wire: too many watches on one connection"}
	errLeaseExists    = &Error{codeFailedPrecondition, "etcdserver: lease already exists"}
	errAuthFailed     = &Error{codeInvalidArgument, "etcdserver: authentication failed, invalid user ID or password"}
	errForgotten      = &Error{codeUnavailable,
		"corestone: the cluster no longer knows whether this write was applied; read the keys to find out"}

	// errNotSent says that a connection has ended without executing the request.
	errNotSent = errors.New("corestone: the connection ended before the request was sent")
	// errLost says that no response will come to a request that may have been executed.
	errLost = errors.New("corestone: the connection was lost")
)

const (
	codeCanceled           = 1
	codeUnknown            = 2
	codeInvalidArgument    = 3
	codeDeadlineExceeded   = 4
	codeNotFound           = 5
	codeResourceExhausted  = 8
	codeFailedPrecondition = 9
	codeOutOfRange         = 11
	codeUnimplemented      = 12
	codeUnavailable        = 14
)

// An Error is a refusal by a member, or by the client in its place.
type Error struct {
	Code    uint32 // a gRPC status code
	Message string // etcd's text, if etcd has this error
}

func (e *Error) Error() string { return e.Message }

// Is reports whether target is an Error with the same message. [ErrBacklog] matches each of its causes.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && (other.Message == e.Message || target == ErrBacklog && strings.HasPrefix(e.Message, other.Message))
}

// A CompactedError ends a watch whose history was compacted, or replaced by a restore. Read the
// keys again, and watch from there. It matches [ErrCompacted].
type CompactedError struct {
	Shard    int
	Revision int64  // a revision from which the shard can be watched
	Reason   string // empty unless the cause is another, such as a revision that is too large to send
}

func (e *CompactedError) Error() string {
	if e.Reason != "" {
		return ErrCompacted.Error() + ": " + e.Reason
	}
	return ErrCompacted.Error()
}

func (e *CompactedError) Unwrap() error { return ErrCompacted }

func invalid(format string, args ...any) error {
	return &Error{codeInvalidArgument, "corestone: " + fmt.Sprintf(format, args...)}
}

func outcomeUnknown(err error) error {
	if strings.HasPrefix(refusalIn(err).Message, "corestone: the write was applied") {
		// It matches too, because any other error would mean that nothing has changed.
		return fmt.Errorf("%w%.0w", err, ErrOutcomeUnknown)
	}
	return fmt.Errorf("%w; %w", err, ErrOutcomeUnknown)
}

// gaveUp returns the error of a context that has ended, with the reason for the wait.
func gaveUp(ctx context.Context, reason error) error {
	if reason == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w: %v", ctx.Err(), reason)
}

// refusalIn returns the Error in err, or one with code 0.
func refusalIn(err error) Error {
	refusal := &Error{}
	errors.As(err, &refusal)
	return *refusal
}

// leavesOutcomeOpen reports whether a write that was sent may take effect despite err.
func leavesOutcomeOpen(err error) bool {
	switch refusalIn(err).Code {
	case 0, codeCanceled, codeUnknown, codeDeadlineExceeded, codeUnavailable:
		return true
	}
	return false
}

// isTransient reports whether the same request may succeed later, or at another member.
func isTransient(err error) bool {
	refusal := refusalIn(err)
	switch refusal.Code {
	case codeCanceled, codeDeadlineExceeded, codeUnavailable:
		return true
	}
	switch refusal.Message {
	case errTooMany.Message, errLearner.Message, "etcdserver: server stopped":
		return true
	}
	return errors.Is(err, errLost) || errors.Is(err, errNotSent)
}

// isLoginExpired reports whether a request was not executed because it needs a new login.
func isLoginExpired(err error) bool {
	message := refusalIn(err).Message
	return strings.HasSuffix(message, "etcdserver: invalid auth token") ||
		strings.HasSuffix(message, "etcdserver: user name is empty") ||
		strings.HasSuffix(message, "etcdserver: revision of auth store is old")
}
