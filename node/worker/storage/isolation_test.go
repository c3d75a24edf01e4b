package storage

import (
	"context"
	"syscall"
	"testing"
	"time"
)

func TestIsCutOff(t *testing.T) {
	t.Parallel()
	connect := func(ctx context.Context, addr string) error {
		switch addr {
		case "open":
			return nil
		case "closed":
			return syscall.ECONNREFUSED
		}
		<-ctx.Done()
		return ctx.Err()
	}
	for name, c := range map[string]struct {
		addrs map[string]string
		want  bool
	}{
		"a third node responds":             {map[string]string{"n1": "open", "n2": "silent", "n3": "open"}, false},
		"the third node has no replicas":    {map[string]string{"n1": "open", "n2": "silent", "n3": "closed"}, false},
		"no node responds":                  {map[string]string{"n1": "open", "n2": "silent", "n3": "silent"}, true},
		"the own port is blocked":           {map[string]string{"n1": "silent", "n2": "open", "n3": "open"}, true},
		"one other node proves nothing":     {map[string]string{"n1": "open", "n2": "silent"}, false},
		"the own port of a pair is blocked": {map[string]string{"n1": "silent", "n2": "open"}, true},
	} {
		if got := isCutOff(t.Context(), "n1", c.addrs, 20*time.Millisecond, connect); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
