// Package logging creates the logger of a process.
package logging

import (
	"fmt"
	"os"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// New returns a logger that writes to standard error, which systemd passes to the journal. The
// format is console or json. A recurring warning or error is logged once a minute.
func New(level, format string) (*zap.Logger, error) {
	var lv zapcore.Level
	if err := lv.Set(level); err != nil {
		return nil, fmt.Errorf("invalid log level %q: %w", level, err)
	}
	ec := zap.NewProductionEncoderConfig()
	ec.EncodeTime = zapcore.RFC3339NanoTimeEncoder
	ec.EncodeDuration = zapcore.StringDurationEncoder
	journal := toJournal()
	if journal {
		ec.TimeKey = "" // the journal adds its own timestamp
	}
	var enc zapcore.Encoder
	switch format {
	case "json":
		enc = zapcore.NewJSONEncoder(ec)
	case "console":
		enc = zapcore.NewConsoleEncoder(ec)
	default:
		return nil, fmt.Errorf("invalid log format %q: must be console or json", format)
	}
	if journal {
		enc = journalEncoder{enc}
	}
	return zap.New(withoutRepeats(zapcore.NewCore(enc, zapcore.Lock(os.Stderr), lv), repeatInterval)), nil
}
