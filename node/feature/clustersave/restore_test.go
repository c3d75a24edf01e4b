package clustersave

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

const (
	testUUID       = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"
	testPassphrase = "a passphrase that is long enough"
)

// fakeNode records what a Restorer installs.
type fakeNode struct {
	Node
	installed []Installation
}

func (*fakeNode) Advertised(string) (members.Addresses, string) { return members.Addresses{}, "" }

func (n *fakeNode) Install(in Installation) error {
	n.installed = append(n.installed, in)
	return nil
}

func (*fakeNode) AwaitForced(context.Context, uint64, api.ForcePlan) (api.Done, error) {
	return api.Done{}, nil
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// singleNodeFile returns a backup file of a cluster whose only member is n1.
func singleNodeFile(t *testing.T) []byte {
	t.Helper()
	cluster, err := machines.New(zap.NewNop())
	check(t, err)
	entry, err := fsm.Encode(members.Bootstrap{Cluster: "c", UUID: testUUID, Node: members.NewNode{Name: "n1", BootID: "b",
		Format: machines.Format, Roles: members.Roles{Voter: true, Storage: true}, Addresses: members.Addresses{Raft: "n1:1"}}})
	check(t, err)
	check(t, cluster.ApplyEntry(1, entry).Err)
	state, err := cluster.Encode()
	check(t, err)
	ca, err := pki.NewCA(testUUID, time.Now())
	check(t, err)
	cert, key, err := ca.Encode()
	check(t, err)
	file, err := savefile.Encode(savefile.Head{Cluster: "c", UUID: testUUID, Node: "n1", Saved: time.Now(), Index: 1},
		savefile.Keys{Authority: string(cert), AuthorityKey: string(key), Trusted: string(cert), Gossip: make([]byte, 32)},
		state, testPassphrase)
	check(t, err)
	return file
}

// A restore changes nothing on a blank node until it is confirmed. It then installs the saved state
// with new keys, in a later incarnation of the cluster and above the saved Raft log index.
func TestRestoreInstallsOnlyAfterConfirmation(t *testing.T) {
	t.Parallel()
	cfg := config.Default()
	cfg.Name, cfg.DataDir = "n1", t.TempDir()
	standing, err := voters.Load(cfg.DataDir)
	check(t, err)
	node := &fakeNode{}
	re := &Restorer{Config: cfg, Clock: env.Real{}, Log: zap.NewNop(), Standing: standing, Node: node}
	q := api.Restore{File: singleNodeFile(t), Passphrase: testPassphrase}
	q.Operator = "op"
	post := func() *httptest.ResponseRecorder {
		body, err := json.Marshal(q)
		check(t, err)
		w := httptest.NewRecorder()
		httpapi.DirectHandler(api.RouteRestoreCluster, re.Restore).ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), "POST", api.PathRestore, bytes.NewReader(body)))
		return w
	}

	if w := post(); w.Code != api.CodeRefused.HTTP() || len(node.installed) > 0 {
		t.Fatalf("without a confirmation: %d installations, response %s", len(node.installed), w.Body)
	}
	q.Confirm = manual.Word
	if w := post(); w.Code != http.StatusOK || len(node.installed) != 1 {
		t.Fatalf("with a confirmation: %d installations, response %s", len(node.installed), w.Body)
	}
	in := node.installed[0]
	if in.Identity.UUID != testUUID || in.Identity.Node != "n1" || in.Standing.Incarnation == 0 ||
		in.State == nil || in.Index <= 1 || in.SaveKeys == nil {
		t.Fatalf("installed %+v with %+v and %d bytes of state at index %d",
			in.Identity, in.Standing, len(in.State), in.Index)
	}
	check(t, in.SaveKeys(re.pkiDir()))
	_, err = pki.LoadFiles(re.pkiDir())
	check(t, err)
}
