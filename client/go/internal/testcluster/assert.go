package testcluster

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"
)

// timeout only ends a test that hangs.
const timeout = 90 * time.Second

// Context returns a context that ends with the test, or when that hangs.
func Context(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*timeout)
	t.Cleanup(cancel)
	return ctx
}

// Check ends the test if there is an error.
func Check(t testing.TB, err error) {
	t.Helper()
	Is(t, err, nil)
}

// Must is Check for a call with a result: Must(f())(t).
func Must[T any](result T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		Check(t, err)
		return result
	}
}

// ErrorOf drops the result of a call.
func ErrorOf[T any](_ T, err error) error { return err }

// Is ends the test unless err matches target.
func Is(t testing.TB, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Fatalf("got the error %v, want %v", err, target)
	}
}

// Same ends the test unless the values are deeply equal.
func Same[T any](t testing.TB, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got  %+v\nwant %+v", got, want)
	}
}

// Eventually polls until f succeeds.
func Eventually(t testing.TB, f func() error) {
	t.Helper()
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if err := f(); err == nil {
			return
		} else if time.Since(began) > timeout {
			t.Fatal(err)
		}
	}
}

// Until polls until f is true.
func Until(t testing.TB, f func() bool) {
	t.Helper()
	Eventually(t, func() error {
		if f() {
			return nil
		}
		return errors.New("the condition did not become true")
	})
}
