package connlimit

import (
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// maxText is the number of bytes of a client's text that are logged.
const maxText = 200

// Text returns a log field with text that a client chose, shortened and without control characters.
func Text(key, text string) zap.Field {
	if len(text) > maxText {
		text = strings.ToValidUTF8(text[:maxText], "") + "…"
	}
	return zap.String(key, printable.Line(text))
}

// summaryInterval is how often a repeated message is logged.
const summaryInterval = time.Minute

// Log logs events that unauthenticated clients can cause at any rate. It logs the first occurrence
// of a message immediately, and then once a minute the count with the fields of the last one.
// Messages must come from a fixed set.
type Log struct {
	log *zap.Logger

	mu      sync.Mutex
	closed  bool
	repeats map[event]*repeat
}

type event struct {
	level           zapcore.Level
	message, reason string
}

type repeat struct {
	count int // count is the number of occurrences since the event was last logged.
	last  []zap.Field
	timer *time.Timer
}

// NewLog returns a Log that writes to log. The caller must close it.
func NewLog(log *zap.Logger) *Log { return &Log{log: log, repeats: map[event]*repeat{}} }

// Info logs or counts an informational message.
func (l *Log) Info(message string, fields ...zap.Field) {
	l.add(event{level: zap.InfoLevel, message: message}, fields)
}

// Warn logs or counts a warning.
func (l *Log) Warn(message string, fields ...zap.Field) {
	l.add(event{level: zap.WarnLevel, message: message}, fields)
}

// WarnReason is Warn with a "reason" field. It counts each reason separately, so reasons must come
// from a fixed set too.
func (l *Log) WarnReason(message, reason string, fields ...zap.Field) {
	l.add(event{zap.WarnLevel, message, reason}, append([]zap.Field{zap.String("reason", reason)}, fields...))
}

func (l *Log) add(e event, fields []zap.Field) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r := l.repeats[e]; r != nil {
		r.count++
		r.last = fields
		return
	}
	l.log.Log(e.level, e.message, fields...)
	if !l.closed {
		l.repeats[e] = &repeat{timer: time.AfterFunc(summaryInterval, func() { l.tick(e) })}
	}
}

// tick logs the summary of an event, or forgets the event if it did not recur.
func (l *Log) tick(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.repeats[e]
	if r == nil || r.count == 0 {
		delete(l.repeats, e)
		return
	}
	l.summarize(e, r)
	r.timer.Reset(summaryInterval)
}

func (l *Log) summarize(e event, r *repeat) {
	if r.count > 0 {
		l.log.Log(e.level, e.message+" (repeated)", append([]zap.Field{zap.Int("times", r.count)}, r.last...)...)
	}
	r.count, r.last = 0, nil
}

// Close logs the pending summaries and stops the timers.
func (l *Log) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for e, r := range l.repeats {
		r.timer.Stop()
		l.summarize(e, r)
	}
	clear(l.repeats)
}

// Write implements io.Writer for http.Server.ErrorLog, which mostly reports failed handshakes. A
// handler's panic is always logged in full. A client that hangs up during the handshake is not logged,
// because that is how the probes of other nodes end.
func (l *Log) Write(b []byte) (int, error) {
	text := strings.TrimSpace(string(b))
	switch {
	case strings.HasPrefix(text, "http: panic"):
		l.log.Error(text)
	case strings.HasPrefix(text, "http: TLS handshake error") &&
		(strings.HasSuffix(text, syscall.ECONNRESET.Error()) || strings.HasSuffix(text, ": EOF")):
	default:
		l.Warn("connection failed", Text("error", text))
	}
	return len(b), nil
}
