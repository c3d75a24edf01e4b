package voters

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// The command of a heuristic can contain a password, and the log is part of a support bundle.
func TestCommandOfAHeuristicIsNotLogged(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	core, logs := observer.New(zap.WarnLevel)
	b := localnode.Base{Clock: env.Real{}, Log: zap.New(core, zap.Hooks(func(zapcore.Entry) error { cancel(); return nil }))}
	b.Config.QDisk.Heuristics = []config.Heuristic{{Program: "false -P s3cr3t"}}
	NewDisk(b).heuristic(ctx, 0, b.Config.QDisk.Heuristics[0])
	if logs.Len() != 1 {
		t.Fatalf("got %d warnings, want 1", logs.Len())
	}
	if fields := logs.All()[0].ContextMap(); strings.Contains(fmt.Sprint(fields), "s3cr3t") || fields["heuristic"] != int64(1) {
		t.Errorf("the warning has the fields %v", fields)
	}
}
