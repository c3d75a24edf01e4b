package volumekey

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

const (
	commandTimeout = 10 * time.Second
	// resultLifetime lets the replicas that are opened together share one run of the command, and
	// limits the rate of retries.
	resultLifetime = 2 * time.Second
	maxOutput      = 4096
	// noSecret is the line with which a command removes the secret from the key files.
	noSecret = "none"
)

// ErrCommand means that the key command did not provide valid secrets.
var ErrCommand = errors.New("storage.key_command failed")

// Command fetches secrets from outside the node. It is safe for concurrent use. Its errors never
// quote the command or its output, because errors are logged to the node's disk.
type Command struct {
	Line  string // Line is the shell command, or empty if the node uses no secret.
	Clock env.Clock

	mu      sync.Mutex
	expires env.Boot
	secrets []seal.Key
	err     error
}

// Secrets returns the value for Keys.Secrets.
func (c *Command) Secrets(ctx context.Context) ([]seal.Key, error) {
	if c.Line == "" {
		return nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.Clock.Now() >= c.expires {
		if c.secrets, c.err = c.fetch(ctx); c.err != nil {
			c.err = fmt.Errorf("%w: %w", ErrCommand, c.err)
		}
		c.expires = c.Clock.Now().Add(resultLifetime)
	}
	return c.secrets, c.err
}

// fetch accepts a new secret only if the command prints it twice. A command that generates its
// secret would otherwise make every replica unreadable.
func (c *Command) fetch(ctx context.Context) ([]seal.Key, error) {
	secrets, err := c.run(ctx)
	if err != nil || len(c.secrets) > 0 && c.secrets[0].ID() == secrets[0].ID() {
		return secrets, err
	}
	again, err := c.run(ctx)
	if err == nil && again[0].ID() != secrets[0].ID() {
		return nil, errors.New("it printed different secrets in two runs")
	}
	return again, err
}

func (c *Command) run(ctx context.Context) ([]seal.Key, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, fmt.Errorf("it did not finish within %v", commandTimeout))
	defer cancel()
	args, environment := run.Shell(c.Line)
	r, err := run.Program{Args: args, Env: environment, Stderr: io.Discard, Group: run.NewGroup,
		KeepLocale: true, MaxOutput: maxOutput}.Run(ctx)
	switch {
	case errors.Is(err, run.ErrTooLong):
		return nil, fmt.Errorf("it printed more than %d bytes", maxOutput)
	case err != nil:
		return nil, err
	case r.Incomplete:
		return nil, errors.New("a process that it started has kept its output open")
	}
	return parseSecrets(r.Stdout)
}

// parseSecrets returns at least one secret. The strict form keeps an error message of a key server
// from being used as a secret.
func parseSecrets(output string) (secrets []seal.Key, err error) {
	for i, line := range strings.Split(strings.TrimRight(output, "\r\n"), "\n") {
		line = strings.TrimSpace(line)
		secret, err := hex.DecodeString(line)
		if i == 0 && line == noSecret {
			secret = nil
		} else if err != nil || len(secret) != seal.KeySize {
			return nil, fmt.Errorf("line %d of its output must be %d hexadecimal digits", i+1, 2*seal.KeySize)
		}
		secrets = append(secrets, secret)
	}
	return secrets, nil
}
