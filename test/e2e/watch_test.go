package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// watcher keeps the latest event of each topic of a stream.
type watcher struct {
	ended  chan struct{}
	mu     sync.Mutex
	latest map[string]api.WatchEvent
}

func watchTopics(t *testing.T, c *api.Client, topics ...string) *watcher {
	w := &watcher{ended: make(chan struct{}), latest: map[string]api.WatchEvent{}}
	go func() {
		defer close(w.ended)
		_, err := c.Watch(t.Context(), topics, "", func(e api.WatchEvent) error {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.latest[e.Topic] = e
			return nil
		})
		if err != nil {
			t.Errorf("watch %q: %v", topics, err)
		}
	}()
	t.Cleanup(func() { <-w.ended })
	return w
}

func (w *watcher) await(c *cluster.Cluster, topic string, ok func(api.WatchEvent) bool) {
	c.Wait("the expected event of "+topic, 3*time.Minute, func() (bool, string) {
		w.mu.Lock()
		defer w.mu.Unlock()
		e, seen := w.latest[topic]
		return seen && ok(e), cluster.JSON(e)
	})
}

// TestReadAPI reads the summary, tasks, refused logins, pages and streams from a follower, first with
// quorum and then without.
func TestReadAPI(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	leader := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == leader })
	follower, victim := others[0], others[1]
	world := &accessWorld{t: t, root: follower.API()}
	for _, name := range []string{"v1", "v2", "v10"} {
		must[api.Volume](world, api.PathVolumes, api.VolumeCreate{Name: name, Size: 1 << 20, Replicas: 3, RequestID: name})
	}
	read := func(path string) api.List[map[string]any] {
		t.Helper()
		l, err := retryIfUnknown(t, func(ctx context.Context) (api.List[map[string]any], error) {
			return api.Get[api.List[map[string]any]](ctx, follower.API(), path)
		})
		if err != nil {
			t.Fatalf("GET %s: %v", path, err)
		}
		return l
	}

	first := read("/v1/volumes?sort=-name&limit=2&fields=size")
	second := read("/v1/volumes?sort=-name&fields=size&after=" + first.Next)
	if got := fmt.Sprintln(first.Total, first.Items[1]["name"], len(first.Items[1]), second.Items[0]["name"]); got != "3 v2 2 v1\n" {
		t.Errorf("the pages are %s and %s", cluster.JSON(first), cluster.JSON(second))
	}
	const audit = "/v1/audit?q=path%3D/v1/volumes&sort=-seq&limit=1"
	if l := read(audit); len(l.Items) != 1 || l.Total < 3 || l.Next == "" {
		t.Errorf("the page of the audit log is %s", cluster.JSON(l))
	}
	document, err := api.Get[api.RawBody](t.Context(), follower.API(), api.PathOpenAPI)
	if err != nil || string(document) != api.OpenAPI() {
		t.Errorf("the OpenAPI document has %d bytes: %v", len(document), err)
	}

	c.Wait("the summary has the size that node capacity shows", time.Minute, func() (bool, string) {
		s, err := api.Get[api.Summary](t.Context(), follower.API(), api.PathSummary)
		nodes, _ := api.Get[api.List[api.NodeCapacity]](t.Context(), follower.API(), api.PathNodeCapacity)
		var size int64
		for _, n := range nodes.Items {
			if n.Volumes != nil {
				size += n.Volumes.Size
			}
		}
		return err == nil && s.Space != nil && s.Space.Nodes == 3 && s.Space.Size == size,
			fmt.Sprint(err, cluster.JSON(s.Space), size)
	})
	c.Wait("the event history has the newest event of the leader", time.Minute, func() (bool, string) {
		h, err := api.Get[api.EventHistory](t.Context(), follower.API(), api.PathEventHistory+"?last=1")
		ofLeader := slices.ContainsFunc(h.Events, func(e api.Event) bool { return e.Node == leader.Name })
		return err == nil && len(h.Events) <= len(c.Nodes) && ofLeader, fmt.Sprint(err, cluster.JSON(h))
	})

	// Every watchable route has content on the leader and on a follower.
	var lists, topics []string
	for _, r := range api.Routes {
		if r.Watchable() && !strings.Contains(r.Path, "{") {
			topics = append(topics, r.Path)
			if strings.HasPrefix(fmt.Sprintf("%T", r.Out), "api.List[") {
				lists = append(lists, r.Path)
			}
		}
	}
	for _, n := range []*cluster.Node{leader, follower} {
		for some := range slices.Chunk(topics, api.MaxWatchTopics) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			missing := slices.Clone(some)
			_, err := n.API().Watch(ctx, some, "", func(e api.WatchEvent) error {
				missing = slices.DeleteFunc(missing, func(s string) bool { return s == e.Topic && e.Type == api.WatchReload })
				if len(missing) == 0 {
					cancel()
				}
				return nil
			})
			if cancel(); err != nil || len(missing) > 0 {
				t.Fatalf("%s sent no content for %q: %v", n.Name, missing, err)
			}
		}
	}

	// A stream ends when its user is removed.
	viewer := api.DialTLS(follower.IP+":7420", world.user("vera", api.RoleViewer).ClientTLS(time.Now, pki.Want{Role: pki.Node}))
	defer viewer.Close()
	revoked := watchTopics(t, viewer, audit)
	revoked.await(c, audit, func(e api.WatchEvent) bool { return len(e.Rows) == 1 && e.Total >= 3 })
	if _, err := api.Delete(t.Context(), follower.API(), api.PathUsers+"/vera"); err != nil {
		t.Fatal(err)
	}
	select {
	case <-revoked.ended:
	case <-time.After(time.Minute):
		t.Error("the stream of a removed user is still open")
	}

	resyncs := api.PathTasks + "?q=" + url.QueryEscape("kind=resync state!=running node="+victim.Name)
	w := watchTopics(t, follower.API(), api.PathSummary, api.PathRefusedLogins, resyncs)
	closed := must[api.Target](world, api.PathTargets, api.TargetCreate{Name: "closed", IfNotExists: true})
	const stranger = "iqn.2026-11.test:stranger"
	c.Wait("a refused login is listed", 3*time.Minute, func() (bool, string) {
		if _, err := initiator.Login(t.Context(), victim.IP+":3260", closed.IQN, initiator.Config{InitiatorName: stranger}); err == nil {
			t.Fatal("the login succeeded")
		}
		l := read(api.PathRefusedLogins + "?q=nodes%3D" + victim.Name)
		return len(l.Items) == 1 && l.Items[0]["initiator"] == stranger && l.Items[0]["target"] == closed.IQN, cluster.JSON(l)
	})
	w.await(c, api.PathRefusedLogins, func(e api.WatchEvent) bool { return e.Total == 1 })

	// A stream of the sessions must not make the storage workers collect their statistics.
	open := follower.OpenTarget(t.Context(), "open")
	var session *initiator.Session
	c.Wait("an initiator logs in", time.Minute, func() (bool, string) {
		session, err = initiator.Login(t.Context(), victim.IP+":3260", open, initiator.Config{InitiatorName: stranger})
		return err == nil, fmt.Sprint(err)
	})
	defer session.Close()
	sessions := watchTopics(t, follower.API(), api.PathSessions)
	sessions.await(c, api.PathSessions, func(e api.WatchEvent) bool {
		var s api.Session
		if len(e.Rows) != 1 || json.Unmarshal(e.Rows[0].Item, &s) != nil || e.Stale {
			return false
		}
		if s.IO != nil || s.Node != victim.Name || s.Initiator != stranger {
			t.Errorf("the stream has the session %s", e.Rows[0].Item)
		}
		return true
	})

	must[api.Volume](world, api.PathVolumes, api.VolumeCreate{Name: "solo", Size: 1 << 20, Replicas: 1, Node: victim.Name,
		RequestID: "solo"})
	summary := func(ok func(api.Summary) bool) {
		w.await(c, api.PathSummary, func(e api.WatchEvent) bool {
			var s api.Summary
			return json.Unmarshal(e.Document, &s) == nil && s.Stale == e.Stale && s.Volumes.Total == 4 &&
				s.Unreplicated == 1 && ok(s)
		})
	}
	victim.Kill()
	summary(func(s api.Summary) bool {
		return !s.Stale && slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Name == victim.Name })
	})
	w.await(c, resyncs, func(e api.WatchEvent) bool { return e.Total == 3 && !e.Stale })
	sessions.await(c, api.PathSessions, func(e api.WatchEvent) bool { return e.Total == 0 })
	c.Wait("a confirmation that the fenced node was reset is visible", 3*time.Minute, func() (bool, string) {
		n, err := api.Get[api.Node](t.Context(), follower.API(), api.PathNodes+"/"+victim.Name)
		if err == nil && !n.Reset {
			_, err = api.Post[api.Done](t.Context(), follower.API(), api.PathFenceAck,
				api.FenceAck{Node: victim.Name, Confirm: victim.Name, Operator: "ann"})
		}
		return err == nil && n.Reset, fmt.Sprint(err, cluster.JSON(n))
	})

	leader.Kill()
	summary(func(s api.Summary) bool { return s.Stale && s.Health == api.HealthNoQuorum && s.Sessions == nil })
	w.await(c, resyncs, func(e api.WatchEvent) bool { return e.Total == 3 && e.Stale })
	c.Wait("the plan of a forced quorum names the volume without a replica", time.Minute, func() (bool, string) {
		plan, err := api.Get[api.ForcePlan](t.Context(), follower.API(), "/v1/quorum/force")
		return err == nil && slices.Equal(plan.Unavailable, []string{"solo"}), fmt.Sprint(err, cluster.JSON(plan))
	})
	for _, path := range lists {
		if l := read(path + "?limit=1"); !l.Stale || len(l.Items) != min(1, l.Total) {
			t.Errorf("without quorum, %s is %s", path, cluster.JSON(l))
		}
	}
}

// TestReadAPIUnderAnOldLeader reads from an upgraded node while the leader still runs the previous release.
func TestReadAPIUnderAnOldLeader(t *testing.T) {
	t.Parallel()
	programs := release.Previous(t).Bin(t)
	c := cluster.New(t, 2)
	old, upgraded := c.Nodes[0], c.Nodes[1]
	old.Programs = programs
	c.Start()
	old.Init()
	upgraded.Join(old) // the second node gets no vote, so the first stays the leader
	for _, name := range []string{"keep", "tmp1", "tmp2"} {
		old.OpenTarget(t.Context(), name)
	}

	const topic = api.PathTargets + "?q=iqn:tmp&sort=-iqn&limit=1"
	var page api.List[api.Target]
	c.Wait("the leader responds", time.Minute, func() (bool, string) {
		var err error
		page, err = api.Get[api.List[api.Target]](t.Context(), upgraded.API(), topic)
		return err == nil && !page.Stale, fmt.Sprint(err)
	})
	if len(page.Items) != 1 || !strings.HasSuffix(page.Items[0].IQN, "tmp2") || page.Total != 2 || page.Next == "" {
		t.Errorf("the page is %s", cluster.JSON(page))
	}

	w := watchTopics(t, upgraded.API(), topic, api.PathSummary)
	w.await(c, topic, func(e api.WatchEvent) bool { return e.Total == 2 && !e.Stale })
	w.await(c, api.PathSummary, func(e api.WatchEvent) bool { return e.Type != api.WatchFailure && !e.Stale })
}
