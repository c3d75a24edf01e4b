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
		own    []string
		others [][]string
		want   bool
	}{
		"a third node responds":          {[]string{"open"}, [][]string{{"silent"}, {"open"}}, false},
		"the third node has no replicas": {[]string{"open"}, [][]string{{"silent"}, {"closed"}}, false},
		"the second network works":       {[]string{"silent", "open"}, [][]string{{"silent", "silent"}, {"silent", "open"}}, false},
		"no node responds":               {[]string{"open"}, [][]string{{"silent"}, {"silent"}}, true},
		"one other node proves nothing":  {[]string{"open"}, [][]string{{"silent", "silent"}}, false},
		"the own port is blocked":        {[]string{"silent"}, [][]string{{"open"}}, true},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if got := isCutOff(ctx, c.own, c.others, connect); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
		cancel()
	}
}
