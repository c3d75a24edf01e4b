package schedules

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

const (
	defaultKeep = 14
	maxKeep     = 1000
	maxPath     = 255 // bytes
	maxNodes    = 64
	// saveTime limits one node's save.
	saveTime = 50 * time.Second
)

// saveJob makes the voters save the cluster. Each voter encodes its own copy of the cluster state
// with the passphrase from its own disk, so the passphrase is never sent or replicated, and a key
// rotation does not affect it. Its parameters are an api.SaveJob.
type saveJob struct {
	localnode.Base
	encode func(passphrase string) (api.Saved, error)
	// saving is clustersave.Backups.Saving.
	saving func(ctx context.Context, save func() bool)
	// busy has a key for each schedule for which this node is accessing its disk.
	busy sync.Map
}

func (*saveJob) role() api.Role { return api.RoleAdmin }

func (*saveJob) requested(q api.ScheduleJob) bool { return q.Save != nil }

func (*saveJob) describe(params json.RawMessage) (api.ScheduleJob, error) {
	var p api.SaveJob
	err := json.Unmarshal(params, &p)
	return api.ScheduleJob{Save: &p}, err
}

// canSave reports whether a node has the keys that a save contains. Only such a node can be restored.
func canSave(r members.Record) bool { return keyring.Signs(r.Roles) && r.Status != members.Left }

// nodes returns the names of the nodes that must save.
func (j *saveJob) nodes(p api.SaveJob) (names []string) {
	if len(p.Nodes) > 0 {
		return p.Nodes
	}
	j.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if canSave(r) {
				names = append(names, r.Name)
			}
		}
	})
	return names
}

func (j *saveJob) prepare(ctx context.Context, q api.ScheduleJob) (any, string, error) {
	p := *q.Save
	// The errors do not quote the values, because a user may have given the passphrase itself.
	for _, x := range []struct{ what, path string }{{"directory", p.Directory}, {"passphrase file", p.PassphraseFile}} {
		if !filepath.IsAbs(x.path) || len(x.path) > maxPath || strings.ContainsFunc(x.path, unicode.IsControl) {
			return nil, "", usage("invalid %s: must be an absolute path on the nodes, of at most %d bytes", x.what, maxPath)
		}
	}
	p.Directory, p.PassphraseFile = filepath.Clean(p.Directory), filepath.Clean(p.PassphraseFile)
	if p.Keep = cmp.Or(p.Keep, defaultKeep); p.Keep < 1 || p.Keep > maxKeep {
		return nil, "", usage("invalid number of saves to keep %d: must be 1 to %d", p.Keep, maxKeep)
	}
	if p.Nodes = slices.Compact(slices.Sorted(slices.Values(p.Nodes))); len(p.Nodes) > maxNodes {
		return nil, "", usage("too many nodes: %d, but the limit is %d", len(p.Nodes), maxNodes)
	}
	for _, name := range p.Nodes {
		if r, known := j.Record(name); !known {
			return nil, "", api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", name)
		} else if !canSave(r) {
			return nil, "", api.Errorf(api.CodeUsage, "clusteradm node list",
				"node %s cannot save the cluster: only a voter that is not a witness has the cluster's keys", name)
		}
	}

	var warnings []string
	results := j.onNodes(ctx, j.nodes(p), saveRequest{Check: &p}, 0)
	for _, r := range results {
		switch {
		case r.err != nil:
			e := api.AsError(r.err)
			return nil, "", api.Errorf(e.Code, e.Next, "%s cannot save the cluster: %s", r.node, e.Message)
		case r.down:
			warnings = append(warnings, r.node+" is down, so its directory and passphrase file were not checked")
		}
	}
	if len(results) == 1 {
		warnings = append(warnings, "only "+results[0].node+" stores the saves, so copy them to another machine")
	}
	return p, strings.Join(warnings, "; "), nil
}

func (j *saveJob) run(ctx context.Context, r *run) error {
	var p api.SaveJob
	if err := json.Unmarshal(r.params, &p); err != nil {
		return fmt.Errorf("read the parameters of schedule %s: %w", r.schedule, err)
	}
	// A node writes one file for each run, so a new leader can simply repeat the requests.
	var results []nodeResult
	j.saving(ctx, func() bool {
		results = j.onNodes(ctx, j.nodes(p), saveRequest{Schedule: r.schedule, Run: r.id}, patience)
		return slices.ContainsFunc(results, func(x nodeResult) bool { return x.err == nil && !x.down })
	})
	if err := ctx.Err(); err != nil {
		return err
	}
	allDown := !slices.ContainsFunc(results, func(x nodeResult) bool { return !x.down })
	return checkpoint(ctx, r, func(_ *struct{}, result *api.ScheduleRun) {
		*result = api.ScheduleRun{Number: result.Number, State: result.State, Due: result.Due, Began: result.Began}
		for _, x := range results {
			item := api.RunItem{Name: x.node, State: api.RunOK, Detail: x.File}
			switch {
			case x.err != nil:
				item = failedItem(x.node, x.err)
			case allDown:
				item = api.RunItem{Name: x.node, State: api.RunFailed, Detail: "every node of the schedule is down",
					Next: "start " + x.node}
			case x.down: // status already reports the node
				item.State, item.Detail = api.RunSkipped, "the node is down"
			}
			addItem(result, item)
		}
	})
}

// nodeResult is the outcome of a saveRequest on one node.
type nodeResult struct {
	saveReply
	node string
	down bool
	err  error
}

// onNodes sends a request to the nodes concurrently. It repeats the request for up to wait while a
// node is down or temporarily unable to save. A node whose passphrase differs gets an error.
func (j *saveJob) onNodes(ctx context.Context, nodes []string, q saveRequest, wait time.Duration) []nodeResult {
	q.Salt = rand.Text()
	results, end := make([]nodeResult, len(nodes)), j.Clock.Now().Add(wait)
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() {
			for {
				results[i] = j.onNode(ctx, node, q)
				if !results[i].temporary() || j.Clock.Now() >= end || j.Clock.Sleep(ctx, time.Second) != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	comparePassphrases(results)
	return results
}

// temporary reports whether repeating the request may succeed without a user's help.
func (r *nodeResult) temporary() bool {
	return r.down || r.err != nil && slices.Contains(
		[]api.Code{api.CodeConflict, api.CodeNoQuorum, api.CodeTimeout, api.CodeUnreachable}, api.AsError(r.err).Code)
}

// comparePassphrases sets an error for each node whose passphrase is not the most common one. The
// operator would otherwise find out during a restore that the passphrase does not open its files.
func comparePassphrases(results []nodeResult) {
	var usual nodeResult
	count := map[string]int{}
	for _, r := range results {
		if r.err == nil && !r.down {
			if count[string(r.Digest)]++; usual.node == "" || count[string(r.Digest)] > count[string(usual.Digest)] {
				usual = r
			}
		}
	}
	for i, r := range results {
		if r.err == nil && !r.down && !bytes.Equal(r.Digest, usual.Digest) {
			results[i].err = api.Errorf(api.CodeRefused, "copy the passphrase file from "+usual.node+" to "+r.node,
				"its passphrase differs from the passphrase on %s", usual.node)
		}
	}
}

func (j *saveJob) onNode(ctx context.Context, node string, q saveRequest) nodeResult {
	ctx, cancel := context.WithTimeout(ctx, saveTime)
	defer cancel()
	r := nodeResult{node: node}
	switch rec, known := j.Record(node); {
	case !known || !canSave(rec):
		r.err = api.Errorf(api.CodeNotFound, "remove the schedule, and add it again without "+node,
			"the node is no longer a voter of the cluster")
	case node == j.Self().Node:
		r.saveReply, r.err = j.serve(ctx, q)
	case !rec.Active():
		r.down = true
	default:
		var peer localnode.Peer
		if peer, r.err = j.Peer(node); r.err == nil {
			r.saveReply, r.err = api.Call(ctx, j.Client(peer), routeSave, q)
		}
	}
	return r
}
