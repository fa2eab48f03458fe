// Package troubles puts three real members through brief, ordinary troubles. Their clients may be
// delayed, but may get only the kinds of error that etcd gives in the same trouble, and the kinds of
// response that it gives to a watch. See tests/README.md.
package troubles
