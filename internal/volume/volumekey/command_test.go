package volumekey

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

var hexOne, hexTwo = strings.Repeat("01", 32), strings.Repeat("02", 32)

func TestCommandOutput(t *testing.T) {
	t.Parallel()
	for line, want := range map[string][]seal.Key{
		"printf " + hexOne:                         {testKey(1)},
		`printf '%s\r\n' ` + hexTwo + " " + hexOne: {testKey(2), testKey(1)},
		"echo none; echo " + hexOne:                {nil, testKey(1)},
		"true":                                     nil,
		"echo; echo " + hexOne:                     nil,
		"echo permission denied":                   nil,
		"echo " + hexOne + "01":                    nil,
		"echo " + hexOne + "; exit 1":              nil,
		"echo " + hexOne + " >&2":                  nil,
		"echo " + hexOne + "; (while echo; do sleep 0.1; done) &": nil,
		"yes " + hexOne:   nil,
		"printf %064d $$": nil, // differs in each run
	} {
		c := Command{Line: line, Clock: env.NewManual(0)}
		got, err := c.Secrets(t.Context())
		if !reflect.DeepEqual(got, want) || errors.Is(err, ErrCommand) != (want == nil) {
			t.Errorf("%s: %d secrets, error %v", line, len(got), err)
		}
		if err != nil && strings.Contains(err.Error(), hexOne) {
			t.Errorf("the error reveals the secret: %v", err)
		}
	}
}

func TestCommandIsRepeatedWhenItsResultExpires(t *testing.T) {
	t.Parallel()
	path, clock := filepath.Join(t.TempDir(), "secret"), env.NewManual(0)
	c := Command{Line: "cat " + path, Clock: clock}
	for _, works := range []bool{false, false, true} {
		if _, err := c.Secrets(t.Context()); works != (err == nil) {
			t.Fatalf("at %v: %v", clock.Now(), err)
		}
		must(t, os.WriteFile(path, []byte(hexOne), 0o600))
		clock.Step(resultLifetime / 2)
	}
}

func TestHungCommandIsStopped(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	c := Command{Line: "sleep 3600 | cat", Clock: env.NewManual(0)}
	if _, err := c.Secrets(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}
