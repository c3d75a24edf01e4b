package console

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSessionThroughFailures logs in at a follower, and then kills the nodes one after the other.
func TestSessionThroughFailures(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("normal")).Up()
	leader := c.Leader()
	followers := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == leader })
	first, second := followers[0], followers[1]
	// eventually repeats a request during an election.
	eventually := func(what string, request func() response) (r response) {
		c.Wait(what, patience, func() (bool, string) {
			r = request()
			return r.StatusCode < http.StatusInternalServerError, r.String()
		})
		return r
	}

	ann := newUser(t, first, "ann", api.RoleAdmin)
	eventually("a change through a follower", func() response {
		return ann.post(api.PathServiceLock, fields{"locked": true, "BY": "someone else"})
	}).ok()
	if lock := decode[api.ServiceLock](ann.get(api.PathServiceLock)); lock.By != "ann" {
		t.Errorf("the lock is %+v", lock)
	}
	var session api.WebSession
	c.Wait("the session knows the other consoles", patience, func() (bool, string) {
		session = decode[api.WebSession](ann.get(api.PathWebSession))
		return len(session.Others) == 2, cluster.JSON(session)
	})
	awaitAudit(t, c, leader, "the change", func(e api.AuditEntry) bool {
		return e.Path == api.PathServiceLock && e.Kind == api.KindUser && e.Name == "ann" && e.Node == first.Name &&
			e.Credential == session.ID && strings.HasPrefix(e.Address, "127.") && e.Result == api.AuditOK
	})
	continueAt := func(n *cluster.Node) *browser {
		i := slices.IndexFunc(session.Others, func(p api.WebPeer) bool { return p.Node == n.Name })
		token := strings.TrimSuffix(strings.TrimPrefix(session.Others[i].Continue, "https://"+address(n)+"/continue#"), ":")
		b := ann.at(n)
		b.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
		if s := decode[api.WebSession](b.post("/v1/web/continue", fields{"token": token})); s.Locked != api.WebLockMoved {
			t.Errorf("the continued session is %+v", s)
		}
		return b
	}

	first.Kill()
	moved := continueAt(second)
	var epoch uint64
	c.Wait("the eviction", patience, func() (bool, string) {
		history := decode[api.List[api.FenceEvent]](moved.get(api.PathFenceHistory))
		for _, e := range history.Items {
			if e.Node == first.Name && e.Event == "evict" {
				epoch = e.Epoch
			}
		}
		return epoch != 0, fmt.Sprint(history)
	})
	ack := func(word string, epoch uint64, reason string) response {
		return eventually("a manual confirmation", func() response {
			return moved.post(api.PathFenceAck,
				api.FenceAck{Node: first.Name, Confirm: word, Epoch: epoch, Reason: reason, Operator: "someone else"})
		})
	}
	ack("absolutely", epoch, "unplugged").refused(http.StatusForbidden, api.ReasonPasswordRequired)
	eventually("unlock", func() response { return moved.post("/v1/web/unlock", fields{"password": password}) }).ok()
	for _, word := range []string{"yes", "Absolutely", first.Name} {
		ack(word, epoch, "unplugged").refused(http.StatusPreconditionFailed, api.ReasonConfirmRequired)
	}
	ack("absolutely", 0, "unplugged").refused(http.StatusPreconditionFailed, api.ReasonConfirmRequired)
	ack("absolutely", epoch, " ").refused(http.StatusPreconditionFailed, api.ReasonConfirmRequired)
	ack("absolutely", epoch+1, "unplugged").refused(http.StatusPreconditionFailed, "")
	if done := decode[api.Done](ack("absolutely", epoch, "unplugged")); !strings.HasSuffix(done.Message, " ann") {
		t.Errorf("the confirmation is not recorded under the session's user: %s", done.Message)
	}

	// Without quorum, sessions continue and users can log in, but only to read.
	second.Kill()
	last := continueAt(leader)
	c.Wait("stale reads", patience, func() (bool, string) {
		return decode[api.List[api.Node]](last.get(api.PathNodes)).Stale, "the list is current"
	})
	late := newBrowser(t, leader)
	late.login("ann", "a wrong password", "").refused(http.StatusForbidden, api.ReasonLoginFailed)
	if s := decode[api.WebSession](late.login("ann", password, "")); s.Locked != api.WebLockNoQuorum || len(s.Others) != 2 {
		t.Errorf("the session without quorum is %+v", s)
	}
	late.get(api.PathVolumes).ok()
	late.post(api.PathTargets, fields{"name": "t"}).refused(http.StatusForbidden, api.ReasonPasswordRequired)
	last.post("/v1/web/logout", nil).ok()

	second.Start()
	eventually("unlock with quorum", func() response { return late.post("/v1/web/unlock", fields{"password": password}) }).ok()
	eventually("a change with quorum", func() response { return late.post(api.PathServiceLock, fields{"locked": false}) }).ok()
	c.Wait("the logout has closed the browser's sessions on all nodes", patience, func() (bool, string) {
		l := decode[api.List[api.WebLogin]](late.get(api.PathWebSessions))
		return !l.Stale && len(l.Items) == 1, fmt.Sprint(l)
	})
}
