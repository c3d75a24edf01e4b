package voters

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestCtxMutexHonorsCancellation(t *testing.T) {
	var x ctxMutex
	end, err := x.lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := x.lock(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("taken twice: %v", err)
	}
	end()
	if end, err = x.lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	end()
}
