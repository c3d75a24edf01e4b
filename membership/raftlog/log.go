package raftlog

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// hlog implements hclog.Logger on top of zap.
type hlog struct {
	z     *zap.Logger
	name  string
	args  []any
	peers *peers
}

// HCLog returns a logger for Raft with the given zap name. It logs Raft's warnings at info level,
// because the warning level is reserved for events that concern the administrator. Raft warns about
// routine events such as elections and lagging followers. Messages about a failure to reach another
// node are also rate-limited, because Raft retries several times a second while that node is down.
func HCLog(z *zap.Logger, name string) hclog.Logger {
	p := &peers{now: time.Now, last: map[string]time.Time{}}
	return &hlog{z: z.Named(name).WithOptions(zap.AddCallerSkip(2)), name: name, peers: p}
}

var zapLevels = map[hclog.Level]zapcore.Level{
	hclog.Trace: zapcore.DebugLevel - 1,
	hclog.Debug: zapcore.DebugLevel,
	hclog.Info:  zapcore.InfoLevel,
	hclog.Warn:  zapcore.InfoLevel,
	hclog.Error: zapcore.ErrorLevel,
}

// peers records when each message about another node was last logged.
type peers struct {
	now  func() time.Time
	mu   sync.Mutex
	last map[string]time.Time // by message and node
}

// peerQuiet is how long repeats of the same message about the same node are suppressed.
const peerQuiet = 10 * time.Minute

// of returns the peer that a log message refers to, or "" if there is none.
func (*peers) of(args []any) string {
	for i := 0; i+1 < len(args); i += 2 {
		switch args[i] {
		case "peer", "target", "server-id":
			return fmt.Sprint(args[i+1])
		}
	}
	return ""
}

// closed reports whether a log message is about a connection that this node closed itself, as it
// does during shutdown.
func closed(args []any) bool {
	return slices.ContainsFunc(args, func(x any) bool {
		err, ok := x.(error)
		return ok && errors.Is(err, net.ErrClosed)
	})
}

// shouldLog reports whether msg has not been logged for peer within peerQuiet. If so, it records
// the current time for the message.
func (p *peers) shouldLog(msg, peer string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	now, key := p.now(), msg+" "+peer
	if t, ok := p.last[key]; ok && now.Sub(t) < peerQuiet {
		return false
	}
	p.last[key] = now
	return true
}

func fields(args []any) []zap.Field {
	out := make([]zap.Field, 0, len(args)/2+1)
	for i := 0; i+1 < len(args); i += 2 {
		out = append(out, field(fmt.Sprint(args[i]), args[i+1]))
	}
	if len(args)%2 == 1 {
		out = append(out, field("extra", args[len(args)-1]))
	}
	return out
}

func field(key string, v any) zap.Field {
	switch v := v.(type) {
	case hclog.Format:
		if len(v) > 0 {
			return zap.String(key, fmt.Sprintf(fmt.Sprint(v[0]), v[1:]...))
		}
	case error:
		return zap.NamedError(key, v)
	case fmt.Stringer:
		return zap.Stringer(key, v)
	}
	return zap.Any(key, v)
}

func (l *hlog) Log(level hclog.Level, msg string, args ...any) { l.write(level, msg, args) }

func (l *hlog) write(level hclog.Level, msg string, args []any) {
	zl, ok := zapLevels[level]
	if !ok {
		return
	}
	if peer := l.peers.of(args); peer != "" && level >= hclog.Warn {
		if !l.peers.shouldLog(msg, peer) {
			return
		}
		zl = zapcore.InfoLevel
	}
	if closed(args) {
		zl = min(zl, zapcore.InfoLevel)
	}
	if ce := l.z.Check(zl, msg); ce != nil {
		ce.Write(fields(args)...)
	}
}

func (l *hlog) Trace(msg string, args ...any) { l.write(hclog.Trace, msg, args) }
func (l *hlog) Debug(msg string, args ...any) { l.write(hclog.Debug, msg, args) }
func (l *hlog) Info(msg string, args ...any)  { l.write(hclog.Info, msg, args) }
func (l *hlog) Warn(msg string, args ...any)  { l.write(hclog.Warn, msg, args) }
func (l *hlog) Error(msg string, args ...any) { l.write(hclog.Error, msg, args) }

func (l *hlog) enabled(level hclog.Level) bool { return l.z.Core().Enabled(zapLevels[level]) }
func (l *hlog) IsTrace() bool                  { return l.enabled(hclog.Trace) }
func (l *hlog) IsDebug() bool                  { return l.enabled(hclog.Debug) }
func (l *hlog) IsInfo() bool                   { return l.enabled(hclog.Info) }
func (l *hlog) IsWarn() bool                   { return l.enabled(hclog.Warn) }
func (l *hlog) IsError() bool                  { return l.enabled(hclog.Error) }

func (l *hlog) ImpliedArgs() []any { return l.args }
func (l *hlog) Name() string       { return l.name }

func (l *hlog) With(args ...any) hclog.Logger {
	return &hlog{z: l.z.With(fields(args)...), name: l.name, args: append(append([]any{}, l.args...), args...),
		peers: l.peers}
}

func (l *hlog) Named(name string) hclog.Logger {
	return &hlog{z: l.z.Named(name), name: strings.TrimPrefix(l.name+"."+name, "."), args: l.args, peers: l.peers}
}

// ResetNamed appends to the logger's name, because zap cannot remove a name.
func (l *hlog) ResetNamed(name string) hclog.Logger { return l.Named(name) }

// SetLevel does nothing, because the zap logger's level applies.
func (l *hlog) SetLevel(hclog.Level) {}

func (l *hlog) GetLevel() hclog.Level {
	for _, lv := range []hclog.Level{hclog.Trace, hclog.Debug, hclog.Info, hclog.Warn, hclog.Error} {
		if l.enabled(lv) {
			return lv
		}
	}
	return hclog.Off
}

func (l *hlog) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(nil), "", 0)
}

func (l *hlog) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return lineWriter{l.z}
}

type lineWriter struct{ z *zap.Logger }

func (w lineWriter) Write(p []byte) (int, error) {
	w.z.Info(strings.TrimRight(string(p), "\n"))
	return len(p), nil
}
