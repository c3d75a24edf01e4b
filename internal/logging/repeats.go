package logging

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// repeatInterval is how often a recurring warning or error is logged.
const repeatInterval = time.Minute

// repeats rate-limits warnings and errors. It logs the first occurrence immediately, and then logs
// the message with a count once a minute while it recurs. Otherwise a message that recurs several
// times a second would push everything else out of the journal.
type repeats struct {
	zapcore.Core
	context string // text of the fields added by With
	seen    *seen
}

type seen struct {
	mu    sync.Mutex
	lines map[string]*line
	every time.Duration
}

// line is a message that was logged less than a minute ago.
type line struct {
	times int // occurrences since it was logged
	core  zapcore.Core
	entry zapcore.Entry // the latest occurrence
	with  []zapcore.Field
}

func withoutRepeats(c zapcore.Core, every time.Duration) zapcore.Core {
	return &repeats{Core: c, seen: &seen{lines: map[string]*line{}, every: every}}
}

func (r *repeats) With(fields []zapcore.Field) zapcore.Core {
	return &repeats{Core: r.Core.With(fields), context: r.context + textOf(fields), seen: r.seen}
}

func (r *repeats) Check(e zapcore.Entry, c *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if r.Enabled(e.Level) {
		return c.AddCore(e, r)
	}
	return c
}

func (r *repeats) Write(e zapcore.Entry, fields []zapcore.Field) error {
	if e.Level != zapcore.WarnLevel && e.Level != zapcore.ErrorLevel {
		return r.Core.Write(e, fields)
	}
	key := strings.Join([]string{e.Level.String(), e.LoggerName, e.Message, r.context, textOf(fields)}, "\x00")
	if r.seen.isRepeat(key, r.Core, e, fields) {
		return nil
	}
	return r.Core.Write(e, fields)
}

// isRepeat records an occurrence of a message and reports whether the message was logged recently.
func (s *seen) isRepeat(key string, c zapcore.Core, e zapcore.Entry, fields []zapcore.Field) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lines[key]
	if l == nil {
		s.lines[key] = &line{}
		time.AfterFunc(s.every, func() { s.summarize(key) })
		return false
	}
	l.times++
	l.core, l.entry, l.with = c, e, slices.Clone(fields)
	return true
}

// summarize logs how often a message recurred, or forgets the message if it did not recur.
func (s *seen) summarize(key string) {
	s.mu.Lock()
	l := *s.lines[key]
	if l.times == 0 {
		delete(s.lines, key)
		s.mu.Unlock()
		return
	}
	s.lines[key] = &line{}
	s.mu.Unlock()

	time.AfterFunc(s.every, func() { s.summarize(key) })
	_ = l.core.Write(l.entry, append(l.with, zap.Int("times", l.times))) // there is nowhere to report the error
}

// varyingNumbers matches numbers that vary between occurrences, such as ports, process IDs and
// sizes. Node names have fewer digits.
var varyingNumbers = regexp.MustCompile(`[0-9]{4,}`)

// textOf returns the text of the fields, which distinguishes one message from another. It ignores
// numeric fields and masks long numbers.
func textOf(fields []zapcore.Field) string {
	var b strings.Builder
	for _, f := range fields {
		switch f.Type {
		case zapcore.StringType:
			b.WriteString(f.String)
		case zapcore.ErrorType, zapcore.StringerType:
			fmt.Fprint(&b, f.Interface)
		}
		b.WriteByte(0)
	}
	return varyingNumbers.ReplaceAllString(b.String(), "#")
}
