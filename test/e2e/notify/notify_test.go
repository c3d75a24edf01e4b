// Package notify tests notifications with real nodes, a mail server and webhooks.
package notify

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/mail"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreceiver"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const (
	patience = 90 * time.Second
	password = "the mail password"
)

// site is a cluster with a webhook named hook and an e-mail receiver named mail.
type site struct {
	*cluster.Cluster
	t    *testing.T
	hook *testreceiver.Webhook
	mail *testreceiver.MailServer
}

// newSite starts a cluster and adds the receivers.
func newSite(t *testing.T, nodes int) *site {
	s := &site{t: t, hook: testreceiver.NewWebhook(t), mail: testreceiver.NewMailServer(t,
		testreceiver.MailOptions{TLS: "starttls", User: "san", Password: password, Mechanism: "PLAIN"})}
	s.Cluster = cluster.New(t, nodes).Up()
	s.addWebhook("hook", s.hook)
	s.adm("notify add email mail --delay 1s --server %s --ca-file %s --from san@example.com --to ops@example.com "+
		"--user san --password-file %s", s.mail.Address, s.file(s.mail.CA), s.file(password))
	return s
}

func (s *site) addWebhook(name string, h *testreceiver.Webhook) {
	s.adm("notify add webhook %s --delay 1s --url-file %s --ca-file %s", name, s.file(h.URL+"/secret"), s.file(h.CA))
}

func (s *site) file(text string) string {
	path := filepath.Join(s.t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

// adm runs clusteradm on the leader.
func (s *site) adm(format string, a ...any) {
	s.t.Helper()
	if out, err := s.Leader().Command(s.t.Context(), "clusteradm "+fmt.Sprintf(format, a...)); err != nil {
		s.t.Fatalf("clusteradm %s: %v\n%s", format, err, out)
	}
}

func (s *site) notifications(h *testreceiver.Webhook) (out []api.Notification) {
	for _, q := range h.Received() {
		var x api.Notification
		if err := json.Unmarshal(q.Body, &x); err != nil {
			s.t.Fatal(err)
		}
		out = append(out, x)
	}
	return out
}

// history returns the notifications of one problem, with + for firing and - for resolved.
func (s *site) history(h *testreceiver.Webhook, code api.ProblemCode) (out string) {
	is := func(p api.NotifiedProblem) bool { return p.Code == code }
	for _, x := range s.notifications(h) {
		if slices.ContainsFunc(x.Firing, is) {
			out += "+"
		}
		if slices.ContainsFunc(x.Resolved, is) {
			out += "-"
		}
	}
	return out
}

// mailHistory is like history, for the mail server.
func (s *site) mailHistory(code api.ProblemCode) (out string) {
	for _, m := range s.mail.Received() {
		for line := range strings.Lines(strings.ReplaceAll(string(m.Data), "=\r\n", "")) {
			heading, _, _ := strings.Cut(line, ":")
			if strings.Contains(line, "["+string(code)+"]") {
				out += map[string]string{"Problem": "+", "Resolved": "-"}[heading]
			}
		}
	}
	return out
}

// await waits until both receivers have exactly the given history of a problem.
func (s *site) await(code api.ProblemCode, want string) {
	s.t.Helper()
	s.Wait(fmt.Sprintf("the receivers have %q for %s", want, code), patience, func() (bool, string) {
		hook, mail := s.history(s.hook, code), s.mailHistory(code)
		if len(hook) > len(want) || len(mail) > len(want) {
			s.t.Fatalf("%s: the webhook has %q and the mail server has %q, want %q", code, hook, mail, want)
		}
		return hook == want && mail == want, fmt.Sprintf("webhook %q, mail %q", hook, mail)
	})
}

// awaitIdle waits until every receiver has an empty queue and the given number of open problems.
func (s *site) awaitIdle(open int) {
	s.t.Helper()
	s.Wait("the queues are empty", patience, func() (bool, string) {
		l, err := api.Get[api.List[api.Receiver]](s.t.Context(), s.Leader().API(), api.PathReceivers)
		return err == nil && !l.Stale && !slices.ContainsFunc(l.Items, func(r api.Receiver) bool {
			return r.Queued > 0 || r.Open != open || r.Error != ""
		}), fmt.Sprint(err, cluster.JSON(l))
	})
}

// checkUnique fails the test if a notification has arrived twice.
func (s *site) checkUnique() {
	s.t.Helper()
	var ids []string
	for _, x := range s.notifications(s.hook) {
		ids = append(ids, x.ID)
	}
	for _, m := range s.mail.Received() {
		msg, err := mail.ReadMessage(bytes.NewReader(m.Data))
		if err != nil || !m.TLS {
			s.t.Fatalf("TLS %v, error %v", m.TLS, err)
		}
		ids = append(ids, msg.Header.Get("Message-ID"))
	}
	if len(slices.Compact(slices.Sorted(slices.Values(ids)))) != len(ids) {
		s.t.Errorf("a notification has arrived twice: %q", ids)
	}
}

// checkLogIsIdle waits for a period without a new entry in the Raft log.
func (s *site) checkLogIsIdle() {
	s.t.Helper()
	s.Wait("the Raft log stops growing", patience, func() (bool, string) {
		before, beforeErr := s.Leader().Status()
		time.Sleep(4 * time.Second)
		after, afterErr := s.Leader().Status()
		return beforeErr == nil && afterErr == nil && before.Index == after.Index,
			fmt.Sprint(before.Index, after.Index, beforeErr, afterErr)
	})
}

func TestEachNotificationArrivesOnceWhenTheLeaderChanges(t *testing.T) {
	t.Parallel()
	const single = api.ProblemVolumeSingleReplica
	s := newSite(t, 3)
	s.adm("volume create first --size 4MiB --replicas 1")
	s.await(single, "+")
	s.awaitIdle(1)

	// The leader dies while the problem is open.
	old := s.Leader()
	old.PowerCut()
	s.await(api.ProblemClusterQuorumAtRisk, "+")
	old.Start()
	s.await(api.ProblemClusterQuorumAtRisk, "+-")
	s.await(single, "+")
	s.adm("volume delete first --yes")
	s.await(single, "+-")
	s.awaitIdle(0)

	// The leader is deposed after the webhook has received a notification, and before it responds.
	s.hook.Hold.Lock()
	release := sync.OnceFunc(s.hook.Hold.Unlock)
	defer release()
	s.adm("volume create second --size 4MiB --replicas 1")
	s.await(single, "+-+")
	old = s.Leader()
	old.Signal(syscall.SIGSTOP)
	s.Wait("another node leads", patience, func() (bool, string) {
		q, err := s.Nodes[(slices.Index(s.Nodes, old)+1)%3].Quorum()
		return err == nil && q.Quorate && q.Leader != old.Name, fmt.Sprint(err, q)
	})
	release()
	old.Signal(syscall.SIGCONT)
	s.awaitIdle(1)
	s.await(single, "+-+")
	s.checkUnique()
}

func TestAnotherNodeSendsWhatTheLeaderCannot(t *testing.T) {
	t.Parallel()
	const single = api.ProblemVolumeSingleReplica
	s := newSite(t, 3)
	s.awaitIdle(0)
	s.hook.Failures.Store(2) // the leader and the first other node
	s.adm("volume create v --size 4MiB --replicas 1")
	s.await(single, "+")
	s.awaitIdle(1)
	s.checkUnique()
	if !slices.ContainsFunc(s.Nodes, func(n *cluster.Node) bool { return strings.Contains(n.Logs(), "sent by another node") }) {
		t.Error("the leader has sent the notification itself")
	}
}

func TestLossOfQuorumIsReportedOnce(t *testing.T) {
	t.Parallel()
	const noQuorum = api.ProblemClusterNoQuorum
	s := newSite(t, 5)
	s.awaitIdle(0)
	n1, n2 := s.Nodes[0], s.Nodes[1]
	saved := func(n *cluster.Node, text string) {
		s.Wait(n.Name+" has saved "+text, patience, func() (bool, string) {
			b, err := os.ReadFile(filepath.Join(n.Dir, "data", "notify.json"))
			return bytes.Contains(b, []byte(text)), fmt.Sprint(err, string(b))
		})
	}
	saved(n1, "ops@example.com")
	saved(n2, "ops@example.com")

	// After a power cut, only two of five nodes return.
	for _, n := range s.Nodes {
		n.Signal(syscall.SIGSTOP)
	}
	for _, n := range s.Nodes {
		n.PowerCut()
	}
	n1.Start()
	n2.Start()
	s.await(noQuorum, "+")
	time.Sleep(8 * time.Second) // the second node has had its turn
	saved(n1, string(noQuorum))
	saved(n2, string(noQuorum))
	n1.PowerCut()
	n2.PowerCut()
	n2.Start()
	time.Sleep(4 * time.Second) // n2 would have sent the notification again
	s.await(noQuorum, "+")

	// The recovery is reported although the sender is gone.
	for _, n := range s.Nodes[2:] {
		n.Start()
	}
	s.await(noQuorum, "+-")
	s.checkUnique()
}

func TestFailingReceiverAndRestore(t *testing.T) {
	t.Parallel()
	const failed, single = api.ProblemReceiverDeliveryFailed, api.ProblemVolumeSingleReplica
	s := newSite(t, 1)
	n := s.Nodes[0]
	s.adm("problem ack cluster.single-voter")
	broken := testreceiver.NewWebhook(t)
	broken.Status.Store(503)
	s.addWebhook("broken", broken)
	s.adm("volume create first --size 4MiB --replicas 1")
	s.await(single, "+")
	s.await(failed, "+")
	st, err := n.Status()
	p := cluster.Problem(st, failed, "broken")
	if err != nil || p == nil {
		t.Fatalf("%v: %s", err, cluster.JSON(st))
	}
	s.checkLogIsIdle()
	if out, err := n.Command(t.Context(), p.Command); err == nil {
		t.Errorf("the test of a broken receiver succeeds: %s", out)
	}
	broken.Status.Store(0)
	s.adm("%s", strings.TrimPrefix(p.Command, "clusteradm "))
	s.await(failed, "+-")
	if got := s.history(broken, single) + s.history(broken, failed); got != "+" {
		t.Errorf("the repaired receiver has %q, want only the queued notification", got)
	}

	// The secrets are the only ones in this cluster. They survive a rotation before the backup and
	// another one after it.
	backup, phrase := filepath.Join(t.TempDir(), "backup"), s.file("correct horse")
	s.adm("cluster rotate-keys --yes")
	s.adm("notify test mail")
	s.adm("cluster save %s --passphrase-file %s", backup, phrase)
	s.adm("cluster rotate-keys --yes")
	n.Stop()
	if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
		t.Fatal(err)
	}
	n.Start()
	if out, err := n.Type(t.Context(), "clusteradm init --yes --restore "+backup+" --passphrase-file "+phrase); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	s.adm("volume delete first --yes")
	s.await(single, "+-")
	s.await(api.ProblemClusterSingleVoter, "")
}
