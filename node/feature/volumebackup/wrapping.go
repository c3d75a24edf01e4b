package volumebackup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// This file has the leader's part in protecting the secrets of repositories with storage.key_command.
// As soon as one node has such a secret, the cluster state has a repository's secrets only in wrapped
// form, once for each distinct secret (SAFETY §10.8).

// wrapping describes how the secrets of a repository are wrapped. It is not secret.
type wrapping struct {
	// SecretIDs has the ID of the secret of each node that can unwrap. It is empty if nothing is wrapped.
	SecretIDs map[string]string `json:"secret_ids,omitempty"`
	// ExposedTo is the ID of the last cluster key that has sealed the secrets without wrapping. The Raft
	// log and its snapshots may still have that value.
	ExposedTo string `json:"exposed_to,omitempty"`
}

// keyNode is a storage node that may have a key command.
type keyNode struct {
	keyReport
	online   bool
	reported bool // keyReport is valid
}

// keyNodes holds the storage nodes by name.
type keyNodes map[string]keyNode

func keyNodesIn(state *members.State, leases map[string]lease.Seen) keyNodes {
	nodes := keyNodes{}
	for name, r := range state.Members {
		if r.Roles.Storage && r.Status != members.Left {
			report, reported := lease.FeatureReport[keyReport](leases[name], keyReportName)
			nodes[name] = keyNode{report, r.Active() && leases[name].Left > 0, reported}
		}
	}
	return nodes
}

// keyNodes returns the storage nodes as the leader sees them.
func (b *Backups) keyNodes() keyNodes {
	var state *members.State
	b.Cluster().Read(func(v machines.View) { state = v.Members.State() })
	return keyNodesIn(state, b.Table.Leases())
}

// candidates returns the sorted online nodes that are not known to be without a key command.
func (nodes keyNodes) candidates() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(nodes)), func(name string) bool {
		n := nodes[name]
		return !n.online || n.reported && !n.Command
	})
}

// wanted returns the value that wrapping.SecretIDs must get. A node keeps its entry while its secret is
// unknown. The last entry stays while another node may still turn out to have a secret.
func (nodes keyNodes) wanted(have map[string]string) map[string]string {
	want, undecided := map[string]string{}, false
	for name, n := range nodes {
		id, known := n.current()
		if !known || !n.online || !n.reported {
			id, undecided = have[name], undecided || n.online
		}
		if id != "" {
			want[name] = id
		}
	}
	if len(want) == 0 && undecided {
		return have
	}
	return want
}

// hasSecrets reports whether the repository has a key or S3 keys.
func (r *repository) hasSecrets() bool { return r.Encrypted || !filepath.IsAbs(r.Location) }

// lastExposure returns wrapping.ExposedTo for the value that replaces the stored repository.
func (r *repository) lastExposure() string {
	if len(r.SecretIDs) == 0 && r.hasSecrets() {
		return r.sealed.Key
	}
	return r.ExposedTo
}

// lockedError means that no node has unwrapped the secrets of a repository.
type lockedError struct{ error }

func (e lockedError) Unwrap() error { return e.error }

// unlockAdvice returns what an operator can do if no node can unwrap the secrets.
func (r *repository) unlockAdvice() string {
	return checkKeyCommand(strings.Join(slices.Sorted(maps.Keys(r.SecretIDs)), " or ")) + ", or give another storage node " +
		"that command; if the secret is lost, repeat the command that added the repository, with --replace"
}

// RefuseLeave returns an error if no other node could unlock a repository after a node has left.
func (b *Backups) RefuseLeave(node string) error {
	for _, r := range b.repositories() {
		if len(r.SecretIDs) == 1 && r.SecretIDs[node] != "" {
			return failure("set storage.key_command on another storage node and restart clusterd there, "+
				"or leave with --force if you have the repository's passphrase and S3 keys",
				"only the key command of %s can unlock backup repository %s, so backups and restores would stop", node, r.Name)
		}
	}
	return nil
}

// unwrap sets r.secrets from r.wrapped, with the help of any node that has one of the secrets.
func (b *Backups) unwrap(ctx context.Context, r *repository) error {
	if _, leading := b.Leader(); !leading {
		return api.Errorf(api.CodeNoQuorum, "clusteradm status", "access to a backup repository needs quorum")
	}
	nodes := b.keyNodes()
	names := nodes.candidates()
	// A command that has failed may take long to fail again.
	slices.SortStableFunc(names, func(x, y string) int { return len(nodes[x].Error) - len(nodes[y].Error) })
	var cause string
	for _, node := range names {
		reply, err := b.requestWrap(ctx, node, wrapRequest{Repository: r.Name, Wrapped: r.wrapped})
		if err != nil {
			cause = cmp.Or(cause, node+": "+api.AsError(err).Message)
		} else if reply.Secret != "" {
			return json.Unmarshal(reply.Data, &r.secrets)
		}
	}
	return lockedError{failure(r.unlockAdvice(), "the keys of repository %s need the secret of storage.key_command: %s", r.Name,
		cmp.Or(cause, "no online node provides it"))}
}

// wrap wraps r.secrets on each of the nodes, and adds the results to r.wrapped and r.SecretIDs. It
// returns an error if that leaves the secrets unwrapped although one of the nodes has a key command.
func (b *Backups) wrap(ctx context.Context, r *repository, nodes keyNodes, names []string) (firstErr error) {
	plain, err := json.Marshal(r.secrets)
	if err != nil {
		return err
	}
	for _, node := range names {
		switch reply, err := b.requestWrap(ctx, node, wrapRequest{Repository: r.Name, Plain: plain}); {
		case err != nil && (nodes[node].Command || api.AsError(err).Code == api.CodeRefused):
			firstErr = cmp.Or(firstErr, failure(checkKeyCommand(node), "protect the keys of repository %s on %s: %s", r.Name,
				node, api.AsError(err).Message))
		case err == nil && reply.Secret != "":
			r.SecretIDs[node], r.wrapped[reply.Secret] = reply.Secret, reply.Data
		}
	}
	if len(r.SecretIDs) > 0 {
		return nil
	}
	return firstErr
}

// wrapNew wraps the secrets of a repository that is being added or replaced, so that the Raft log
// never has them without the wrapping.
func (b *Backups) wrapNew(ctx context.Context, r *repository) error {
	if !r.hasSecrets() {
		return nil
	}
	nodes := b.keyNodes()
	r.SecretIDs, r.wrapped = map[string]string{}, map[string][]byte{}
	return b.wrap(ctx, r, nodes, nodes.candidates())
}

// rewrap stores a repository again if the nodes' secrets have changed.
func (b *Backups) rewrap(ctx context.Context, r *repository, nodes keyNodes) error {
	have := r.SecretIDs
	want := nodes.wanted(have)
	if maps.Equal(have, want) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, commitTime)
	defer cancel()
	if err := b.openSecrets(ctx, r); err != nil {
		return err
	}
	old := r.wrapped
	r.ExposedTo = r.lastExposure()
	r.SecretIDs, r.wrapped = map[string]string{}, map[string][]byte{}
	for _, node := range slices.Sorted(maps.Keys(want)) {
		if id := want[node]; old[id] != nil {
			r.SecretIDs[node], r.wrapped[id] = id, old[id]
		} else if err := b.wrap(ctx, r, nodes, []string{node}); err != nil {
			return err
		}
	}
	// A node that has failed must not cost an entry that works. Its next report corrects the wanted entries.
	if !maps.Equal(r.SecretIDs, want) {
		return fmt.Errorf("not every key command has provided its secret for repository %s", r.Name)
	}
	if err := b.storeRepository(ctx, r); err != nil {
		return err
	}
	b.Event("backup.repository-rewrapped", fmt.Sprintf("the keys of backup repository %s are protected by the key commands of %d nodes",
		r.Name, len(want)), map[string]any{"repository": r.Name})
	return nil
}

// repositoriesToWrap returns the repositories whose secrets follow the nodes' key commands. After a migration,
// secrets that are not wrapped stay so until "upgrade run", because wrapping makes them depend on a key command.
func (b *Backups) repositoriesToWrap() []*repository {
	if !b.CaughtUp() { // the local state may be from before the migration
		return nil
	}
	waits := b.AwaitsUpgrade()
	return slices.DeleteFunc(b.repositories(), func(r *repository) bool { return !r.hasSecrets() || waits && len(r.SecretIDs) == 0 })
}

// followKeyCommands runs on every node. It keeps the node's report current, and on the leader it wraps the
// secrets of the repositories accordingly. It is not a leader task, because a key server may be slow.
func (b *Backups) followKeyCommands(ctx context.Context) {
	var lastFailure string
	for settled := false; b.Clock.Sleep(ctx, time.Second) == nil; {
		all := b.repositoriesToWrap()
		if len(all) == 0 {
			continue
		}
		settled = b.checkOwnSecret(ctx, all, settled)
		if _, leading := b.Leader(); !leading {
			continue
		}
		var firstErr error
		nodes := b.keyNodes()
		for _, r := range all {
			firstErr = cmp.Or(firstErr, b.rewrap(ctx, r, nodes))
		}
		if text := fmt.Sprint(firstErr); text != lastFailure {
			lastFailure = text
			if firstErr != nil && ctx.Err() == nil {
				b.Log.Warn("cannot update the protection of a backup repository's keys", zap.Error(firstErr))
			}
		}
	}
}

// checkOwnSecret reports whether the repositories use this node's current secret. Until they do, it runs
// the key command.
func (b *Backups) checkOwnSecret(ctx context.Context, all []*repository, wasSettled bool) bool {
	if b.keyCommand.Line == "" {
		return true
	}
	id, known := b.keyCommand.report().current()
	if !known || slices.ContainsFunc(all, func(r *repository) bool { return r.SecretIDs[b.Self().Node] != id }) {
		_, _ = b.keyCommand.run(ctx) // the report has the error
		return false
	}
	if !wasSettled {
		b.Log.Info("all backup repositories use the current secret")
	}
	return true
}

// whyLocked returns why no node can unwrap secrets that are wrapped with the given secrets. It returns ""
// if a node can, or if that is not known yet.
func (nodes keyNodes) whyLocked(secretIDs map[string]string) string {
	var cause string
	ids := slices.Collect(maps.Values(secretIDs))
	for _, name := range nodes.candidates() {
		switch n := nodes[name]; {
		case n.Error != "":
			cause = cmp.Or(cause, name+": "+n.Error)
		case len(n.Secrets) == 0, slices.ContainsFunc(n.Secrets, func(id string) bool { return slices.Contains(ids, id) }):
			return ""
		}
	}
	return cmp.Or(cause, "no online node provides the secret of storage.key_command that protects its keys")
}

func (b *Backups) keyProblems(p status.View) (out []api.Problem) {
	if p.Stale || p.Leases == nil {
		return nil
	}
	nodes, waits := keyNodesIn(p.Members, p.Leases), b.AwaitsUpgrade()
	for _, r := range b.repositories() {
		out = append(out, r.keyProblems(nodes, waits)...)
		if waits && r.Encrypted {
			out = append(out, r.adviseSaves())
		}
	}
	return out
}

// keyProblems returns the problems of the repository's secrets. waits is the result of AwaitsUpgrade.
func (r *repository) keyProblems(nodes keyNodes, waits bool) (out []api.Problem) {
	exposed := api.Problem{Severity: api.HealthOK, Code: api.ProblemBackupKeyExposed, Kind: "backup", Name: r.Name,
		What: "the disk of a node may reveal the keys of repository " + r.Name + " without the secret of storage.key_command"}
	if len(r.SecretIDs) == 0 {
		for _, name := range nodes.candidates() {
			switch n := nodes[name]; {
			case !r.hasSecrets():
			case waits && n.Command:
				exposed.Cause = "the migration has not made the keys depend on the key command of " + name
				exposed.Action, exposed.Command = "complete the upgrade", advice.Run("upgrade run")
				return []api.Problem{exposed}
			case n.Error != "":
				exposed.Cause, exposed.Action = name+": "+n.Error, checkKeyCommand(name)
				exposed.Command = "clusteradm node list"
				return []api.Problem{exposed}
			}
		}
		return nil
	}
	if cause := nodes.whyLocked(r.SecretIDs); cause != "" {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemBackupLocked, Kind: "backup", Name: r.Name,
			What: "backups and restores cannot use repository " + r.Name, Cause: cause, Action: r.unlockAdvice(),
			Command: "clusteradm node list"})
	}
	if r.ExposedTo == r.sealed.Key {
		exposed.Cause = "the Raft log may still have the keys as they were stored before a key command protected them"
		exposed.Action, exposed.Command = "replace the cluster key that opens them", "clusteradm cluster rotate-keys"
		if holders := slices.Collect(maps.Keys(r.SecretIDs)); len(holders) == 1 && len(nodes) > 1 {
			exposed.Action += "; only " + holders[0] + " can unlock the repository now, so keep its passphrase and S3 keys at hand, " +
				"or give another node a key command"
		}
		out = append(out, exposed)
	}
	return out
}
