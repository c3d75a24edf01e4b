package volumebackup

import (
	"context"
	"crypto/rand"
	"slices"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumekey"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// This file has a node's part in protecting the secrets of repositories with storage.key_command. The
// secret of that command never leaves the node, so the node wraps and unwraps for the leader.

const (
	// keyReportName is the name under which nodes send a keyReport.
	keyReportName = "backup-keys"
	// pathWrap is the route of a wrapRequest.
	pathWrap = "/v1/cluster/backup-secrets"
)

// keyReport describes the last run of a node's key command. It is the zero value if there is no command.
type keyReport struct {
	Command bool `json:"command,omitempty"`
	// Secrets has the IDs of the secrets. The first is the current one, and is empty for "none".
	Secrets []string `json:"secrets,omitempty"`
	Error   string   `json:"error,omitempty"`
}

// current returns the ID of the node's current secret, which is empty if the node uses none. It also
// reports whether that is known.
func (k keyReport) current() (id string, known bool) {
	if len(k.Secrets) == 0 {
		return "", !k.Command
	}
	return k.Secrets[0], true
}

// keyCommand is the key command of this node.
type keyCommand struct {
	volumekey.Command
	last atomic.Pointer[keyReport]
}

func (k *keyCommand) report() keyReport {
	if last := k.last.Load(); last != nil {
		return *last
	}
	return keyReport{Command: k.Line != ""}
}

// run returns the secrets, and updates the report.
func (k *keyCommand) run(ctx context.Context) ([]seal.Key, error) {
	keys, err := k.Secrets(ctx)
	report := keyReport{Command: k.Line != ""}
	for _, key := range keys {
		report.Secrets = append(report.Secrets, key.ID())
	}
	if err != nil {
		report.Error = err.Error()
	}
	k.last.Store(&report)
	return keys, err
}

func (b *Backups) reportKeyCommand() any { return b.keyCommand.report() }

// wrapRequest makes a node wrap Plain with its current secret, or else unwrap one value of Wrapped.
type wrapRequest struct {
	Repository string            `json:"repository"`
	Plain      []byte            `json:"plain,omitempty"`
	Wrapped    map[string][]byte `json:"wrapped,omitempty"` // by the ID of the secret
}

// wrapReply is the zero value if the node has no suitable secret.
type wrapReply struct {
	Secret string `json:"secret,omitempty"` // ID
	Data   []byte `json:"data,omitempty"`
}

// routeWrap is like an httpapi.NodeRoute, but the audit log must not see its secrets.
var routeWrap = api.NewEndpoint[wrapRequest, wrapReply]("POST", pathWrap, api.ForMembers,
	api.Rules{AcceptUnknown: true, Audit: api.AuditNever})

func (b *Backups) handleWrap(ctx context.Context, _ api.Principal, q wrapRequest) (wrapReply, error) {
	if current, _ := b.Leader(); current.Name == "" || current.Name != httpapi.CallerOf(ctx).ID.Name {
		return wrapReply{}, api.Errorf(api.CodeConflict, "repeat the command", "only the current leader may use a node's key command")
	}
	return b.serveWrap(q)
}

func (b *Backups) serveWrap(q wrapRequest) (reply wrapReply, _ error) {
	// The command has its own time limit. Its result is shared, so one caller must not cancel it.
	keys, err := b.keyCommand.run(b.Context)
	if err != nil {
		return reply, failure(checkKeyCommand(b.Self().Node), "%v", err)
	}
	owner := RepositoryPrefix + q.Repository
	i := slices.IndexFunc(keys, func(key seal.Key) bool { return q.Wrapped[key.ID()] != nil })
	switch {
	case q.Plain != nil && len(keys) > 0 && len(keys[0]) > 0:
		reply.Secret = keys[0].ID()
		reply.Data, err = volumekey.RepositoryKey(keys[0]).Seal(owner, q.Plain, rand.Reader)
	case i >= 0:
		reply.Secret = keys[i].ID()
		reply.Data, err = volumekey.RepositoryKey(keys[i]).Open(owner, q.Wrapped[reply.Secret])
	}
	return reply, err
}

// requestWrap sends a request to a node, which may be this one.
func (b *Backups) requestWrap(ctx context.Context, node string, q wrapRequest) (wrapReply, error) {
	if node == b.Self().Node {
		return b.serveWrap(q)
	}
	peer, err := b.Peer(node)
	if err != nil {
		return wrapReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, abandonAfter)
	defer cancel()
	return api.Call(ctx, b.Client(peer), routeWrap, q)
}

func checkKeyCommand(nodes string) string {
	return "check storage.key_command in clusterd.toml on " + nodes + ", and run that command there as root"
}
