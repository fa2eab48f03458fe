// Package coordination runs the seeded test in tests/e2e/coordination with the Go client. It has
// the same cluster, faults, clients and time limits; see tests/README.md.
package coordination
