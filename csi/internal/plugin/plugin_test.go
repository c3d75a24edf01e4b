package plugin

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestSafeNamesDiffer(t *testing.T) {
	seen := map[string]bool{}
	for _, name := range []string{"a", "A", SafeName("A"), "a/../b", "a?now=1", strings.Repeat("a", 253), "ä"} {
		host, _, err := ParseNodeID(NodeID(name, strings.Repeat("0", 64)))
		if err != nil || seen[host] {
			t.Errorf("%q became %q: %v", name, host, err)
		}
		seen[host] = true
	}
}

func TestStatusKeepsContextAndAdvice(t *testing.T) {
	s := Status(fmt.Errorf("create: %w", api.Errorf(api.CodeRefused, "raise it", "full").WithReason(api.ReasonQuota)))
	if s.Code() != codes.ResourceExhausted || s.Message() != "create: full; next: raise it" {
		t.Error(s)
	}
}

func TestOperationOutlivesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ops := NewOperations(time.Hour, zap.NewNop())
		call := func(object string, takes time.Duration, want codes.Code) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := Run(ctx, ops, "stage", object, func(ctx context.Context) (*int, error) {
				if time.Sleep(takes); ctx.Err() != nil {
					t.Error("the operation was canceled")
				}
				return nil, nil
			})
			if status.Code(err) != want {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		call("a", time.Minute+queueTime*3/2, codes.DeadlineExceeded)
		call("b", 0, codes.OK)
		call("a", 0, codes.Aborted)
		call("a", 0, codes.OK)
		ops.Wait()
	})
}

func TestListenReplacesOnlyDeadSockets(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	for range 2 {
		l, err := Listen("unix://" + path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Listen(path); err == nil {
			t.Error("a socket that is in use was replaced")
		}
		l.Close()
	}
}

func TestSlowFailureReachesTheNextCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ops := NewOperations(time.Hour, zap.NewNop())
		for _, known := range []bool{false, true} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, err := Run(ctx, ops, "stage", "a", func(context.Context) (*int, error) {
				time.Sleep(4 * time.Minute)
				return nil, io.ErrNoProgress
			})
			cancel()
			if ops.Wait(); strings.Contains(err.Error(), io.ErrNoProgress.Error()) != known {
				t.Error(err)
			}
		}
	})
}
