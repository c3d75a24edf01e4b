// Package testout stops a long-running command as soon as it has printed the text that a test is
// waiting for. A fixed deadline would stop the command too early on a busy machine.
package testout

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"
)

// patience is how long Until waits for the text.
const patience = time.Minute

// Output collects what is written. It is safe for concurrent use.
type Output struct {
	text string
	end  context.CancelFunc

	mu   sync.Mutex
	said strings.Builder
}

// Until returns a writer for a command's output, and a context that is canceled when the output
// contains text. If the text never appears, the context expires after a minute.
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

// String returns everything that was written.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.said.String()
}
