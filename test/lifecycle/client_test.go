package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// stepLimit limits each request with its repetitions, and each wait. It only stops a hanging test.
const stepLimit = 2 * time.Minute

// router finds the route of a request.
var router = sync.OnceValue(func() *http.ServeMux {
	mux := http.NewServeMux()
	for _, r := range api.Routes {
		mux.Handle(r.Pattern(), http.NotFoundHandler())
	}
	return mux
})

// send sends one request to a machine, and counts the route if the request succeeds.
func (w *world) send(n *cluster.Node, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
	defer cancel()
	if err := n.API().Do(ctx, method, path, in, out); err != nil {
		return fmt.Errorf("%s %s on %s: %w", method, path, n.Name, err)
	}
	request, err := http.NewRequestWithContext(ctx, method, path, nil)
	if err != nil {
		return err
	}
	_, pattern := router().Handler(request)
	w.requests[pattern]++
	return nil
}

// running returns the permanent machines that are powered on.
func (w *world) running() []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(w.Nodes[:copies]), func(n *cluster.Node) bool { return !n.Running() })
}

// nextNode returns the running machines in turn, so that leaders and followers receive requests.
func (w *world) nextNode() *cluster.Node {
	nodes := w.running()
	w.turn++
	return nodes[w.turn%len(nodes)]
}

// try repeats a request until its outcome is known, and returns the error if the cluster rejects it.
func (w *world) try(method, path string, in, out any) (rejection error) {
	w.t.Helper()
	mayHaveApplied := false
	testwait.Until(w.t, "the cluster decides a request", stepLimit, func() error {
		rejection = w.send(w.nextNode(), method, path, in, out)
		if rejection == nil {
			return nil
		}
		switch code := api.AsError(rejection).Code; {
		case code == api.CodeTimeout || code == api.CodeNoQuorum || code == api.CodeUnreachable:
			mayHaveApplied = true
			return rejection
		case mayHaveApplied && out == nil && (code == api.CodeExists || code == api.CodeNotFound && method == "DELETE"):
			rejection = nil
		}
		return nil
	})
	return rejection
}

// call repeats a request until it succeeds. A refusal is repeated too, because the cluster refuses
// many commands for a moment, for example until it has noticed that the host has logged out.
func (w *world) call(method, path string, in, out any) {
	w.t.Helper()
	testwait.Until(w.t, "a request succeeds", stepLimit, func() error { return w.try(method, path, in, out) })
}

// post is call for a POST whose response is not needed.
func (w *world) post(path string, in any) {
	w.t.Helper()
	w.call("POST", path, in, nil)
}

// remove deletes an object unless it is already gone.
func (w *world) remove(path string) {
	w.t.Helper()
	testwait.Until(w.t, "an object is deleted", stepLimit, func() error {
		if err := w.try("DELETE", path, nil, nil); err != nil && api.AsError(err).Code != api.CodeNotFound {
			return err
		}
		return nil
	})
}

func get[T any](w *world, path string) (v T) {
	w.t.Helper()
	w.call("GET", path, nil, &v)
	return v
}

// list returns the items of a list as the leader has them.
func list[T any](w *world, path string) []T {
	w.t.Helper()
	var l api.List[T]
	testwait.Until(w.t, "the leader returns "+path, stepLimit, func() error {
		if l = get[api.List[T]](w, path); l.Stale {
			return errors.New("the list is stale")
		}
		return nil
	})
	return l.Items
}

// status returns the leader's status.
func (w *world) status() (s api.Status) {
	w.t.Helper()
	testwait.Until(w.t, "the cluster has quorum", stepLimit, func() error {
		if s = get[api.Status](w, api.PathStatus); s.Stale || !s.Quorum.Quorate {
			return errors.New(cluster.JSON(s.Problems))
		}
		return nil
	})
	return s
}

// awaitMembers waits until the running machines are online and the others have been evicted. Until its
// eviction, a machine that is off may be chosen for a new volume, which would then wait for it.
func (w *world) awaitMembers() {
	w.t.Helper()
	testwait.Until(w.t, "exactly the running machines are members", stepLimit, func() error {
		s := w.status()
		for _, n := range w.Nodes {
			want := []api.NodeState{api.NodeLost, api.NodeFenced}
			if n.Running() {
				want = []api.NodeState{api.NodeOnline}
			}
			if !slices.ContainsFunc(s.Nodes, func(x api.Node) bool { return x.Name == n.Name && slices.Contains(want, x.State) }) {
				return fmt.Errorf("%s is not %v: %s", n.Name, want, cluster.JSON(s.Problems))
			}
		}
		return nil
	})
}

// settle waits until all replicas are in sync and have all snapshots, and no volume is changing. The
// cluster must reach that state without a command. All machines must be running.
func (w *world) settle() {
	w.t.Helper()
	testwait.Until(w.t, "the cluster settles", stepLimit, func() error {
		s := w.status()
		if len(s.Quorum.Online) < copies || slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State != api.NodeOnline }) {
			return fmt.Errorf("a node is not an online voter: %s", cluster.JSON(s.Problems))
		}
		for _, v := range s.Volumes {
			if !steady(v) {
				return fmt.Errorf("volume %s is not steady: %s\n%s", v.Name, cluster.JSON(v), cluster.JSON(s.Problems))
			}
		}
		for _, x := range list[api.Snapshot](w, api.PathSnapshots) {
			if x.State == api.SnapshotCreating || x.State == api.SnapshotReady && len(x.Missing) > 0 {
				return fmt.Errorf("snapshot %s@%s is incomplete: %s", x.Volume, x.Name, cluster.JSON(x))
			}
		}
		return nil
	})
}

// served reports whether hosts can use the volume.
func served(v api.Volume) bool {
	return v.State == "ready" && v.Primary != "" && v.Health != api.HealthFaulted && v.Rollback == nil
}

// steady reports whether the volume is served, all its replicas are in sync, and nothing is moving.
func steady(v api.Volume) bool {
	return served(v) && len(v.ISR) == len(v.Replicas) && v.Handover == "" && v.Want == 0 &&
		(v.Clone == nil || v.Clone.State != api.CloneCopying) &&
		!slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Replaces != "" })
}

// path returns the API path of a volume, followed by the given segments. It uses the UUID, because a
// recovery may return a volume to an earlier name.
func (v *modelVolume) path(segments ...string) string {
	return strings.Join(append([]string{api.PathVolumes, v.uuid}, segments...), "/")
}

// show returns the cluster's record of a volume.
func (w *world) show(v *modelVolume) api.Volume {
	w.t.Helper()
	return get[api.Volume](w, v.path())
}

// await waits until the record of a volume meets a condition, and returns the record.
func (w *world) await(v *modelVolume, what string, ok func(api.Volume) bool) (record api.Volume) {
	w.t.Helper()
	testwait.Until(w.t, "volume "+v.name+" "+what, stepLimit, func() error {
		if record = w.show(v); !ok(record) {
			return errors.New(cluster.JSON(record))
		}
		return nil
	})
	return record
}
