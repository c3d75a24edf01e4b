// Package testout ends a command that runs until it is interrupted when it has said what a
// test waits for. A deadline would end it too early on a busy machine.
//
// Only tests import it.
package testout

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"
)

// patience is how long a command has to say it.
const patience = time.Minute

// Output collects what is written. It is safe for concurrent use.
type Output struct {
	text string
	end  context.CancelFunc

	mu   sync.Mutex
	said strings.Builder
}

// Until gives the output for a command, and a context that ends when the output has text in it.
// If that never happens, it ends after a minute.
func Until(t testing.TB, text string) (context.Context, *Output) {
	ctx, end := context.WithTimeout(t.Context(), patience)
	t.Cleanup(end)
	return ctx, &Output{text: text, end: end}
}

// Write implements io.Writer.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.said.Write(p)
	if strings.Contains(o.said.String(), o.text) {
		o.end()
	}
	return len(p), nil
}

// String is all that was written.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.said.String()
}
