package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// requestTime limits one request to the cluster.
const requestTime = 20 * time.Second

// apiClient is the part of token.Client that a connection uses.
type apiClient interface {
	Do(ctx context.Context, method, path string, in, out any) error
	Close()
}

// connection is the node's access to the cluster, as a managed host. It implements
// hostdisk.Cluster.
type connection struct {
	file   string
	key    *pki.HostKey
	keyPEM []byte
	log    *zap.Logger

	mu     sync.Mutex
	known  plugin.Attachment // the newest attachment, with later updates from the cluster
	client apiClient         // nil before the first attachment
}

func openConnection(dir string, log *zap.Logger) (c *connection, err error) {
	c = &connection{file: filepath.Join(dir, "cluster.json"), log: log}
	keyFile := filepath.Join(dir, "node.key")
	if c.keyPEM, err = readOrCreateKey(keyFile); err != nil {
		return nil, fmt.Errorf("set up the node's key: %w", err)
	}
	if c.key, err = pki.ParseHostKey(c.keyPEM); err == nil {
		err = c.load()
	}
	if err != nil {
		return nil, api.Errorf(api.CodeInternal, "drain the node, and then remove that directory",
			"read the state in %s: %v", dir, err)
	}
	return c, nil
}

func readOrCreateKey(file string) ([]byte, error) {
	key, err := os.ReadFile(file)
	if !errors.Is(err, fs.ErrNotExist) {
		return key, err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return nil, err
	}
	if key, err = pki.NewHostKey(); err != nil {
		return nil, err
	}
	return key, durable.WriteFile(file, key, 0o600)
}

func (c *connection) load() error {
	b, err := os.ReadFile(c.file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, &c.known); err != nil {
		return err
	}
	c.client, err = c.dial(&c.known)
	return err
}

// save stores a as the known attachment. The caller holds c.mu.
func (c *connection) save(a *plugin.Attachment) error {
	b, err := json.Marshal(a)
	if err == nil {
		err = durable.WriteFile(c.file, b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the addresses of the cluster: %w", err)
	}
	c.known = *a
	return nil
}

func (c *connection) dial(a *plugin.Attachment) (client *token.Client, err error) {
	cert, err := c.key.SelfSign(a.Cluster, a.Host, time.Now())
	if err != nil {
		return nil, err
	}
	t := api.HostToken{Name: a.Host, Addresses: a.Addresses, CAs: a.CAs, Cert: string(cert), Key: string(c.keyPEM)}
	return token.Dial(t, func(t api.HostToken) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.client != client {
			return
		}
		updated := c.known
		updated.Addresses, updated.CAs = t.Addresses, t.CAs
		if err := c.save(&updated); err != nil {
			c.log.Warn("cluster addresses not saved", zap.Error(err))
		}
	})
}

// learn adopts the addresses and authorities of an attachment, unless the node has seen a newer
// attachment. A node with staged volumes refuses another cluster or tenant, which would report those
// volumes as lost.
func (c *connection) learn(a *plugin.Attachment, hasVolumes bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch same := a.Cluster == c.known.Cluster && a.Host == c.known.Host; {
	case same && a.Grant <= c.known.Grant:
		return nil
	case !same && c.client != nil && hasVolumes:
		return api.Errorf(api.CodeRefused, "drain the node, or restore the controller's previous token",
			"this node has volumes as host %s of cluster %s, so it cannot become host %s of cluster %s",
			c.known.Host, c.known.Cluster, a.Host, a.Cluster)
	}
	client, err := c.dial(a)
	if err != nil {
		return plugin.Invalid("invalid publish context: %v", err)
	}
	if err := c.save(a); err != nil {
		return err
	}
	if c.client != nil {
		c.client.Close()
	}
	c.client = client
	return nil
}

func call[Q, R any](ctx context.Context, c *connection, route api.Endpoint[Q, R], q Q) (response R, err error) {
	c.mu.Lock()
	client := c.client
	c.mu.Unlock()
	if client == nil {
		return response, api.Errorf(api.CodeUnreachable, "drain the node", "the cluster is unknown, because %s is missing", c.file)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	request := route.With(q)
	err = client.Do(ctx, request.Method, request.URL(), request.Body, &response)
	return response, err
}

// Attach returns the login details of a disk that the controller has attached to this node.
func (c *connection) Attach(ctx context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	q.Held, q.InUse = true, q.InUse && !mutation.Off(mutation.CSIChecksGrant)
	return call(ctx, c, api.RouteAttachDisk, q)
}

// Detach does nothing, because only the controller releases volumes.
func (*connection) Detach(context.Context, string) error { return nil }

// ended reports whether a quorum of the cluster confirms that a grant of this node has ended. The
// caller must have read grant before the call.
func (c *connection) ended(ctx context.Context, volume string, grant uint64) (bool, error) {
	if grant == 0 || mutation.Off(mutation.CSIChecksGrant) {
		return false, nil
	}
	access, err := c.accessTo(ctx, volume, grant)
	return err == nil && access == nil, err
}

// accessTo returns this node's access to a volume, or nil if a quorum confirms that grant has ended.
func (c *connection) accessTo(ctx context.Context, volume string, grant uint64) (*api.DiskAccess, error) {
	// Any other denial proves nothing. A host whose key was replaced keeps its disks, and release 0.3.0
	// also denies without a quorum.
	disks, err := call(ctx, c, api.RouteListDisks, api.None{})
	if err != nil && !api.AsError(err).NoDisks {
		return nil, err
	}
	for _, d := range disks.Items {
		if d.UUID == volume && d.Access != nil && d.Access.Grant == grant {
			return d.Access, nil
		}
	}
	return nil, nil
}
