package voters

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestNobodyWaitsForATurnLongerThanItMay(t *testing.T) {
	var x turn
	end, err := x.take(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := x.take(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("taken twice: %v", err)
	}
	end()
	if end, err = x.take(t.Context()); err != nil {
		t.Fatal(err)
	}
	end()
}
