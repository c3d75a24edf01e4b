// Package token reads and writes the token files of hosts and tenants, and connects to the cluster
// with a token.
package token

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// Read returns the token in a file.
func Read(file string) (t api.HostToken, err error) {
	text, err := textfile.ReadText(file, textfile.MaxSecret)
	if err != nil {
		return t, err
	}
	if err := json.Unmarshal([]byte(text), &t); err != nil || len(t.Addresses) == 0 {
		return t, api.Errorf(api.CodeUsage, "copy the file again, or create a new token on a node",
			"%s is not a valid host or tenant token", file)
	}
	return t, nil
}

// Write stores a token atomically in a file that only its owner can read.
func Write(file string, t api.HostToken) error {
	b, err := json.MarshalIndent(t, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the token: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(file, append(b, '\n'), 0o600)
}

// Client is an API client that follows the cluster: it tries all nodes, and learns new addresses
// and the new authority after a key rotation.
type Client struct {
	*api.Client
	files   *pki.Files
	updated func(api.HostToken)
	// outdated is set when a node has presented a newer authority, or has not answered.
	outdated atomic.Bool

	updating sync.Mutex
	token    atomic.Pointer[api.HostToken]
}

// Dial returns a client for the token t. It does not connect yet. If updated is not nil, the client
// calls it when the token has changed. The caller should then store the token, because the old
// version trusts an authority whose key may have been stolen.
func Dial(t api.HostToken, updated func(api.HostToken)) (*Client, error) {
	if len(t.Addresses) == 0 {
		return nil, fmt.Errorf("the token of %s has no addresses", t.Name)
	}
	files, err := pki.TokenFiles([]byte(t.Cert), []byte(t.Key), []byte(t.CAs))
	if err != nil {
		return nil, fmt.Errorf("read the token of %s: %w", t.Name, err)
	}
	c := &Client{files: files, updated: updated}
	c.token.Store(&t)
	c.outdated.Store(len(files.Others) > 0)
	c.Client = api.DialAny(t.Addresses, files.TokenTLS(time.Now, func() { c.outdated.Store(true) }), c.answered)
	return c, nil
}

// Token returns the token with all updates that the client has received.
func (c *Client) Token() api.HostToken { return *c.token.Load() }

// updateTimeout limits how long an update delays the request that caused it.
const updateTimeout = 3 * time.Second

// answered updates the token if it may be outdated. An update that fails is not an error, because
// the old token still works.
func (c *Client) answered(ctx context.Context, skipped bool) {
	if !skipped && !c.outdated.Load() || !c.updating.TryLock() { // the update's own request also ends here
		return
	}
	defer c.updating.Unlock()
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	self, err := api.Call(ctx, c.Client, api.RouteGetSelf, api.None{})
	if err != nil || len(self.Addresses) == 0 {
		return
	}
	t := c.Token()
	files, err := pki.TokenFiles([]byte(t.Cert), []byte(t.Key), []byte(self.CAs))
	if err != nil {
		return
	}
	// During a rotation the cluster trusts two authorities. The old one must be dropped later.
	c.outdated.Store(len(files.Others) > 0)
	if t.CAs == self.CAs && slices.Equal(t.Addresses, self.Addresses) {
		return
	}
	t.CAs, t.Addresses = self.CAs, self.Addresses
	c.token.Store(&t)
	c.files.Replace(files)
	c.SetAddresses(t.Addresses)
	if c.updated != nil {
		c.updated(t)
	}
}
