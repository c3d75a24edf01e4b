package logging

import (
	"fmt"
	"os"

	"go.uber.org/zap/buffer"
	"go.uber.org/zap/zapcore"
	"golang.org/x/sys/unix"
)

// toJournal reports whether standard error is systemd's stream to the journal (systemd.exec(5),
// JOURNAL_STREAM). Output that was redirected elsewhere keeps the normal format.
func toJournal() bool {
	var st unix.Stat_t
	return unix.Fstat(int(os.Stderr.Fd()), &st) == nil && os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", st.Dev, st.Ino)
}

// journalEncoder prefixes each entry with its priority in the format of sd-daemon(3), so that
// `journalctl -p warning` can filter on it.
type journalEncoder struct{ zapcore.Encoder }

func (e journalEncoder) Clone() zapcore.Encoder { return journalEncoder{e.Encoder.Clone()} }

func (e journalEncoder) EncodeEntry(entry zapcore.Entry, fields []zapcore.Field) (*buffer.Buffer, error) {
	b, err := e.Encoder.EncodeEntry(entry, fields)
	if err != nil {
		return nil, err
	}
	defer b.Free()
	out := buffers.Get()
	fmt.Fprintf(out, "<%d>", priority(entry.Level))
	_, _ = out.Write(b.Bytes())
	return out, nil
}

var buffers = buffer.NewPool()

// priority returns the syslog(3) priority of a level.
func priority(l zapcore.Level) int {
	switch {
	case l >= zapcore.DPanicLevel:
		return 2
	case l == zapcore.ErrorLevel:
		return 3
	case l == zapcore.WarnLevel:
		return 4
	case l == zapcore.InfoLevel:
		return 6
	}
	return 7
}
