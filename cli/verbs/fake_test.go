package verbs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/latency"
)

var rewrite = flag.Bool("rewrite", false, "regenerate the golden files")

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// now is the fixed current time in all tests.
var now = time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)

// request is a request that the fake daemon received.
type request struct {
	Line string // "POST /v1/volumes"
	Body map[string]any
}

// fake is a daemon with scripted responses and no cluster logic. It records what clusteradm sends,
// and returns what clusteradm must print.
type fake struct {
	socket  string
	answers map[string]any // "GET /v1/status" → document, *api.Error or http.HandlerFunc

	mu struct {
		sync.Mutex
		got []request
	}
}

func newFake(t *testing.T, answers map[string]any) *fake {
	t.Helper()
	// The path of t.TempDir may be too long for a socket name.
	dir, err := os.MkdirTemp("", "ca")
	if err != nil {
		t.Fatal(err)
	}
	f := &fake{socket: filepath.Join(dir, "s"), answers: answers}
	l, err := net.Listen("unix", f.socket)
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(f)
	s.Listener.Close()
	s.Listener = l
	s.Start()
	t.Cleanup(func() { s.Close(); os.RemoveAll(dir) })
	return f
}

func (f *fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	line := r.Method + " " + r.URL.RequestURI()
	body := map[string]any{}
	b, _ := io.ReadAll(r.Body)
	if len(b) > 0 {
		if err := json.Unmarshal(b, &body); err != nil {
			http.Error(w, err.Error(), 400)
			return
		}
	}
	f.mu.Lock()
	f.mu.got = append(f.mu.got, request{line, body})
	f.mu.Unlock()
	r.Body = io.NopCloser(bytes.NewReader(b))
	answer, ok := f.answers[line]
	if !ok { // ignore the query string
		answer = f.answers[r.Method+" "+r.URL.Path]
	}
	switch v := answer.(type) {
	case nil:
		writeError(w, api.Errorf(api.CodeInternal, "", "the fake has no answer to %s", line))
	case *api.Error:
		writeError(w, v)
	case http.HandlerFunc:
		v(w, r)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v)
	}
}

func writeError(w http.ResponseWriter, e *api.Error) {
	w.WriteHeader(e.Code.HTTP())
	_ = json.NewEncoder(w).Encode(api.ErrorBody{APIVersion: api.Version, Error: e})
}

func (f *fake) requests() []request {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]request(nil), f.mu.got...)
}

// result is the exit status and output of a run.
type result struct {
	code     int
	out, err string
}

// run runs clusteradm against the fake.
func (f *fake) run(t *testing.T, stdin string, args ...string) result {
	t.Helper()
	return runWith(t.Context(), f.socket, strings.NewReader(stdin), nil, args...)
}

// runUntimed is run for a command with a short, fixed timeout. The timeout cannot expire, because
// the clock of a synctest bubble does not advance while the command waits for a socket.
func (f *fake) runUntimed(t *testing.T, args ...string) (r result) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { r = f.run(t, "", args...) })
	return r
}

func runWith(ctx context.Context, socket string, in io.Reader, env map[string]string, args ...string) result {
	var out, errb bytes.Buffer
	o := IO{In: in, Out: &out, Err: &errb, Now: func() time.Time { return now }, Env: func(k string) string {
		if v, ok := env[k]; ok {
			return v
		}
		if k == EnvSocket {
			return socket
		}
		return ""
	}}
	code := Run(ctx, "clusteradm", args, o)
	return result{code, out.String(), errb.String()}
}

// golden compares got with testdata/NAME. Running go test -rewrite updates that file.
func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		t.Fatalf("%s is missing: go test ./cli/verbs -rewrite, then read it", path)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", path, diff)
	}
}

// The objects of a cluster that has lost n1.

var (
	sampleNodes = []api.Node{
		{Name: "n1", State: api.NodeLost, Index: 1, Incarnation: 4, BootID: "b1", Roles: []string{"voter", "storage"},
			Vote: "voter", Raft: "127.0.0.11:7421", API: "127.0.0.11:7420", Gossip: "127.0.0.11:7422",
			Portals: []string{"127.0.0.11:3260"}, Initiator: "iqn.2026-11.io.blockhouse:n1", Control: "unknown",
			Since: now.Add(-3 * time.Minute), Reason: "no lease renewal for 2s", Format: 1},
		{Name: "n2", State: api.NodeOnline, Index: 2, Incarnation: 5, BootID: "b2", Roles: []string{"voter", "storage",
			"host"}, Vote: "leader", Raft: "127.0.0.12:7421", API: "127.0.0.12:7420", Gossip: "127.0.0.12:7422",
			Portals: []string{"127.0.0.12:3260"}, Initiator: "iqn.2026-11.io.blockhouse:n2",
			LeaseLeft: 1900 * time.Millisecond, Control: "up", Since: now.Add(-26 * time.Hour), Format: 1,
			SelfFence:  &api.SelfFence{Watchdog: api.WatchdogArmed, TimeoutNS: 5 * time.Second, SBD: api.SBDWatching},
			QuorumDisk: &api.QuorumDisk{State: api.QDiskAlive, Score: 2, MinScore: 1, SeesLeader: true},
			Space:      &api.Space{Path: "/srv/volumes", Free: 3 << 40, Size: 10 << 40},
			DataSpace:  &api.Space{Path: "/var/lib/blockhouse", Free: 90 << 20, Size: 20 << 30},
			Workers: map[string]api.Worker{
				"storage": {Kind: "storage", PID: 101, Started: now.Add(-26 * time.Hour), Incarnation: "w1",
					State: "serving", Index: 42},
				"locks": {Kind: "locks", PID: 102, Started: now.Add(-2 * time.Second), Incarnation: "w2",
					State: "shut", Index: 41},
			}},
		{Name: "n3", State: api.NodeOnline, Index: 3, Roles: []string{"voter", "storage"}, Vote: "voter",
			LeaseLeft: 1800 * time.Millisecond, Control: "up", Since: now.Add(-25 * time.Hour), Format: 1},
	}
	sampleQuorum = api.Quorum{Quorate: true, Leader: "n2", Voters: []string{"n1", "n2", "n3"},
		Online: []string{"n2", "n3"}, Needed: 2, Term: 7, Commit: 42, Survives: 0, Profile: "normal"}
	sampleVolume = api.Volume{Name: "v1", UUID: "4a1c0f2e-0000-4000-8000-000000000001", Size: 64 << 20, BlockSize: 512,
		State: "ready", Health: api.HealthDegraded, Cause: "not redundant: the volume has only one replica",
		Epoch: 3, Primary: "n3", ISR: []string{"n3"}, Replicas: []string{"n3"}, Lineage: "l0",
		Members: []api.Replica{{Node: "n3", State: "primary", Role: "serving"}},
		LUNs:    []string{"iqn.2026-11.io.blockhouse:demo:disks/1"}}
	sampleLUN = api.LUN{Target: "iqn.2026-11.io.blockhouse:demo:disks", LUN: 1, Volume: "v1", Generation: 9,
		State: api.HealthOK, WWID: "36e0c0de000000000000000000000001",
		URLs: []string{"iscsi://127.0.0.13:3260/iqn.2026-11.io.blockhouse:demo:disks/1"}}
	sampleTarget = api.Target{IQN: sampleLUN.Target, TID: 1, LUNs: []api.LUN{sampleLUN},
		ACL:     api.ACL{Initiators: []string{"iqn.1993-08.org.debian:01:abc"}, Addresses: []string{"192.0.2.0/24"}},
		Portals: []string{"127.0.0.11:3260,1", "127.0.0.13:3260,3"}, Sessions: 2}
	samplePortals = []api.Portal{{Node: "n1", Address: "127.0.0.11:3260", From: "file", State: "unknown"},
		{Node: "n2", Address: "127.0.0.12:3260", From: "file", State: "open"},
		{Node: "n2", Address: "[fd00::12]:3261", From: "cluster", State: "failed",
			Error: "open portal [fd00::12]:3261: portal is in use by pid 7 (tgtd)"}}
	sampleReplicated = api.Volume{Name: "v2", UUID: "4a1c0f2e-0000-4000-8000-000000000002", Size: 1 << 40,
		BlockSize: 4096, State: "ready", Health: api.HealthDegraded,
		Cause: "the replica on n2 is resyncing (1m20s left)",
		Epoch: 7, Primary: "n1", ISR: []string{"n1", "n3"}, Replicas: []string{"n1", "n3", "n2"}, LUNs: []string{},
		Next: "n3", LeaseLeft: 1800 * time.Millisecond, Failover: 412 * time.Millisecond, Lineage: "l1",
		Compared: &api.Scrub{State: "done", Size: 1 << 40, Done: 1 << 40, Damaged: 8192},
		Members: []api.Replica{{Node: "n1", State: "primary", Role: "serving"},
			{Node: "n3", State: "in-sync", Role: "standby", Repaired: 2},
			{Node: "n2", State: "resyncing", Role: "standby", Dirty: 3 << 30, Done: 1 << 30, Sent: 1 << 20,
				Rate: 40 << 20, ETA: 80 * time.Second, Replaces: "n3"}}}
	sampleFence = api.Fence{Node: "n1", Incarnation: 4, Epoch: 12, Since: now.Add(-3 * time.Minute),
		Reason:  "no lease renewal for 2s",
		Waiting: "manual confirmation by an operator who has reset it: clusteradm fence_manual n1"}
	sampleToken = api.Token{ID: "t1", Expires: now.Add(time.Hour), Uses: 1, Roles: api.WordsOf("voter", "storage")}
	sampleSess  = api.Session{Node: "n3", Target: sampleLUN.Target, Initiator: "iqn.1993-08.org.debian:01:abc\x1b[31m",
		Address: "192.0.2.7:51000", ISID: "00023d000001", TSIH: 3, Since: now.Add(-90 * time.Second),
		Commands: 12, ReadBytes: 3 << 29, WriteBytes: 4096, Local: "127.0.0.13:3260", User: "christina", Connections: 2,
		IO:     &sampleIO,
		Params: map[string]string{"HeaderDigest": "CRC32C", "DataDigest": "None", "MaxConnections": "4"}, DigestErrors: 1}
	sampleIO = api.IOStats{Commands: 12, InProgress: 2, Reads: 6, Writes: 2, ReadBytes: 3 << 29, WriteBytes: 4096,
		Aborted: 1, Errors: map[string]uint64{"medium_error": 1, "unit_attention": 2},
		Latency: map[string]latency.Histogram{"read": {Counts: []uint64{0, 0, 0, 0, 4, 0, 0, 0, 2}, SumNS: 60000},
			"write": {Counts: []uint64{0, 0, 2}, SumNS: 5000}}}
	sampleStats = api.Stats{APIVersion: api.Version,
		Nodes: []api.NodeStats{{Node: "n3", Time: now, Worker: "w", Sessions: []api.Session{},
			LUNs: []api.LUNStats{{Node: "n3", Target: sampleLUN.Target, LUN: 1, Volume: "v1", UUID: sampleVolume.UUID,
				Sessions: 1, IOStats: sampleIO}}}}}
	sampleHistory = api.FenceEvent{Index: 40, Time: now.Add(-3 * time.Minute), Node: "n1", Incarnation: 4, Epoch: 12,
		Event: "fenced", Method: "manual", Operator: "alice@desk", Reason: "pulled the plug", Evidence: "operator"}
	sampleEvent = api.Event{Time: now.Add(-3 * time.Minute), Index: 39, Kind: "node.lost",
		Text: "node n1 is lost: no lease renewal for 2s", Data: map[string]any{"node": "n1"}}
	sampleStatus = api.Status{APIVersion: api.Version, Health: api.HealthFaulted, Cluster: "demo", UUID: "u",
		Node: "n2", Version: "0.1.0", Epoch: 12, View: 8, Index: 42,
		Problems: []api.Problem{
			{Severity: api.HealthFaulted, Code: api.ProblemNodeLost, Kind: "node", Name: "n1",
				What:    "node n1 is lost and has not been fenced yet",
				Cause:   sampleFence.Reason + "; fencing is waiting for: " + sampleFence.Waiting,
				Action:  "start the node again, or reset it manually and then confirm the reset",
				Command: "clusteradm fence_manual n1"},
			{Severity: api.HealthDegraded, Code: api.ProblemVolumeSingleReplica, Kind: "volume", Name: "v1",
				What: "volume v1 is degraded", Cause: sampleVolume.Cause,
				Action: "keep a backup, because the data is lost if n3 is lost"},
		},
		Quorum: sampleQuorum, Nodes: sampleNodes, Volumes: []api.Volume{sampleVolume}, Fences: []api.Fence{sampleFence},
		LUNs: []api.LUN{sampleLUN}, Targets: []api.Target{sampleTarget}}
)

func listOf[T any](v ...T) api.List[T] {
	return api.List[T]{APIVersion: api.Version, Index: 42, Items: v}
}

const iqnPath = "iqn.2026-11.io.blockhouse:demo:disks"

// The sample data provides a response for every route.
var sampleLockspaces = []api.Lockspace{
	{Name: "fs1", ID: 0x2df2d2e9, State: api.LockspaceRunning, Change: 3, Why: "n3 joined", Index: 40, Started: 42,
		Members: []api.LockspaceMember{{Node: "n1", ID: 1, State: api.LockspaceRunning},
			{Node: "n3", ID: 3, State: api.LockspaceRunning}}},
	{Name: "fs2", ID: 7, State: api.LockspaceStopping, Change: 4, Why: "n2 failed", Index: 41,
		Waits: []string{"n3 to stop", "fencing of n2"}, Next: "clusteradm fence_manual n2",
		Members: []api.LockspaceMember{{Node: "n1", ID: 1, State: api.LockspaceStopped},
			{Node: "n3", ID: 3, State: api.LockspaceStopping}}},
}

var sampleFilesystems = []api.Filesystem{
	{Table: "demo:fs1", State: api.LockspaceRunning, Hosts: []string{"n1", "n3"},
		Replays: []api.JournalReplay{{Journal: 1, Node: "n3", At: time.Date(2026, 5, 6, 7, 8, 9, 0, time.UTC), Done: true}}},
	{Table: "demo:fs2", State: api.LockspaceStopping, Hosts: []string{"n1"}, Waits: []string{"fencing of n2"}},
}

var sampleReservations = []api.Reservation{
	{Volume: "v1", UUID: "0190-1", Type: "write exclusive, registrants only",
		Holder: "iqn.1993-08.org.debian:01:abc,i,0x00023d000001", Generation: 3, APTPL: true,
		Registrations: []api.Registration{
			{Initiator: "iqn.1993-08.org.debian:01:abc", Port: "iqn.1993-08.org.debian:01:abc,i,0x00023d000001",
				TargetPort: 3, Key: "0x000000000000000a", Holder: true},
			{Initiator: "iqn.1993-08.org.debian:01:def", Port: "iqn.1993-08.org.debian:01:def,i,0x00023d000002",
				TargetPort: 3, AllPorts: true, Key: "0x000000000000000b"}}},
	{Volume: "v2", UUID: "0190-2", ReservedBy: "iqn.1993-08.org.debian:01:def,i,0x00023d000002",
		Registrations: []api.Registration{}},
}

var sampleServices = []api.Service{
	{Name: "db", State: api.ServiceStarted, Node: "n2", Last: "n1", Nodes: []string{"n1", "n2"},
		Failures: []string{"n1: start of ip:address: the address is in use by another machine"},
		Resources: []api.ServiceResource{{Type: "fs", Name: "data"},
			{Type: "ip", Name: "address", Params: map[string]string{"address": "192.0.2.50/24"}}}},
	{Name: "web", State: api.ServiceLost, Node: "n3", For: api.ForFence,
		Why:  "n3 was running the service and has not been fenced yet",
		Next: "clusteradm fence list", Frozen: true,
		Resources: []api.ServiceResource{{Type: "ocf:heartbeat:apache", Name: "apache"}}},
}

var sampleISNSClients = []api.ISNSClient{
	{ID: "array1", From: "192.0.2.7", Nodes: []string{"iqn.2026-01.org.example:array1"}, Types: []string{"target"},
		Portals: []string{"192.0.2.7:3260"}},
	{ID: "isns:0001", From: "192.0.2.8", Nodes: []string{"iqn.1993-08.org.debian:01:abc"}, Types: []string{"initiator"},
		Portals: []string{}},
}

var sampleISNSDomain = api.ISNSDomain{Name: "mysql", Members: []string{"iqn.1993-08.org.debian:01:abc", iqnPath}}

var sampleDeleted = api.DeletedVolume{Name: "v0", UUID: "0190-0", Size: 1 << 30, Takes: 3 << 20,
	Replicas: []string{"n1", "n2"},
	Deleted:  time.Date(2026, 11, 1, 12, 0, 0, 0, time.UTC), Until: time.Date(2026, 11, 2, 12, 0, 0, 0, time.UTC)}

var sampleLost = []api.LostVolume{
	{Name: "v0", UUID: "0190-0", Size: 1 << 30, Replicas: []string{"n1", "n2"}},
	{UUID: "0190-9", Replicas: []string{}, Cause: "n2: volumes/0190-9.img is missing"},
}

func sample() map[string]any {
	created := sampleToken
	created.Secret, created.Join = "bh1-secret", "clusteradm join bh1-secret@127.0.0.12:7420"
	done := api.Done{APIVersion: api.Version, Index: 43}
	return map[string]any{
		"GET /v1/isns": listOf(api.ISNSServer{Node: "n2", Address: "127.0.0.12:3205", State: "open"},
			api.ISNSServer{Node: "n3", Address: "127.0.0.13:3205", State: "failed",
				Error: "open port 3205: address already in use"}),
		"POST /v1/isns":                  done,
		"GET /v1/isns/clients":           listOf(sampleISNSClients...),
		"DELETE /v1/isns/clients/array1": done,
		"GET /v1/isns/control":           listOf(api.ISNSControl{Name: "iqn.1993-08.org.debian:01:abc", From: "192.0.2.8/32"}),
		"GET /v1/isns/domains":           listOf(sampleISNSDomain),
		"POST /v1/isns/domains":          sampleISNSDomain,
		"DELETE /v1/isns/domains/mysql":  done,
		"GET /v1/isns/registration": api.ISNSRegistration{Enabled: true, Address: "192.0.2.5", Port: 3205,
			Error: "connection refused"},
		"POST /v1/isns/registration": done,

		"GET /v1/status":               sampleStatus,
		"POST /v1/init":                done,
		"POST /v1/join":                done,
		"POST /v1/leave":               done,
		"GET /v1/tokens":               listOf(sampleToken),
		"GET /v1/reservations":         listOf(sampleReservations...),
		"GET /v1/services":             listOf(sampleServices...),
		"GET /v1/services/db":          sampleServices[0],
		"POST /v1/services/db":         sampleServices[0],
		"DELETE /v1/services/db":       done,
		"POST /v1/services/db/release": sampleServices[0],
		"POST /v1/service-lock":        api.ServiceLock{APIVersion: api.Version, Locked: true, By: "root@n1"},
		"POST /v1/nodes/n2/standby":    done,
		"POST /v1/nodes/n3/standby":    done,
		"GET /v1/service-plan?if=n1+down": listOf(api.ServicePlan{Service: "db", Now: "n1", Then: "n2"},
			api.ServicePlan{Service: "web", Now: "n1", Why: "n2 is in standby"}),
		"GET /v1/lockspaces":                         listOf(sampleLockspaces...),
		"GET /v1/filesystems":                        listOf(sampleFilesystems...),
		"POST /v1/tokens":                            created,
		"DELETE /v1/tokens/t1":                       done,
		"GET /v1/nodes":                              listOf(sampleNodes...),
		"GET /v1/nodes/n2":                           sampleNodes[1],
		"DELETE /v1/nodes/n1":                        done,
		"GET /v1/quorum":                             sampleQuorum,
		"GET /v1/volumes":                            listOf(sampleVolume),
		"POST /v1/volumes":                           sampleVolume,
		"GET /v1/volumes/v1":                         sampleVolume,
		"GET /v1/volumes/v2":                         sampleReplicated,
		"POST /v1/volumes/v2/handover":               done,
		"POST /v1/volumes/v2/verify":                 done,
		"POST /v1/volumes/v2/resize":                 sampleReplicated,
		"POST /v1/volumes/v2/force":                  done,
		"POST /v1/volumes/v2/replicas":               done,
		"DELETE /v1/volumes/v2/replicas/n3":          done,
		"DELETE /v1/volumes/v1":                      done,
		"GET /v1/deleted-volumes":                    listOf(sampleDeleted),
		"GET /v1/lost-volumes":                       listOf(sampleLost...),
		"POST /v1/lost-volumes/v0/adopt":             sampleVolume,
		"DELETE /v1/volumes/v1?now=1":                done,
		"DELETE /v1/deleted-volumes/v0":              done,
		"POST /v1/deleted-volumes/v0/undelete":       sampleVolume,
		"POST /v1/volumes/v2/cache":                  sampleVolume,
		"POST /v1/volumes/v2/min-in-sync":            sampleVolume,
		"POST /v1/volumes/v2/limit":                  sampleVolume,
		"GET /v1/targets":                            listOf(sampleTarget),
		"POST /v1/targets":                           sampleTarget,
		"POST /v1/targets/" + iqnPath:                sampleTarget,
		"GET /v1/targets/" + iqnPath:                 sampleTarget,
		"DELETE /v1/targets/" + iqnPath:              done,
		"DELETE /v1/targets/" + iqnPath + "?force=1": done,
		"GET /v1/luns":                               listOf(sampleLUN),
		"POST /v1/luns":                              sampleLUN,
		"DELETE /v1/luns/" + iqnPath + "/1":          done,
		"POST /v1/acls":                              sampleTarget,
		"GET /v1/portals":                            listOf(samplePortals...),
		"POST /v1/portals":                           samplePortals[2],
		"DELETE /v1/portals/n2/%5Bfd00::12%5D:3261":  done,
		"POST /v1/portals/n2/192.0.2.11/takeover":    done,
		"GET /v1/sessions":                           listOf(sampleSess),
		"GET /v1/stats":                              sampleStats,
		"GET /v1/accounts":                           listOf(sampleAccount),
		"POST /v1/accounts":                          sampleAccount,
		"POST /v1/bindings":                          sampleAccount,
		"DELETE /v1/accounts/clyde":                  done,
		"DELETE /v1/accounts/clyde?force=1":          done,
		"DELETE /v1/sessions/n2/7":                   done,
		"GET /v1/fence":                              listOf(sampleFence),
		"GET /v1/fence/history":                      listOf(sampleHistory),
		"POST /v1/fence/ack":                         done,
		"GET /v1/events?follow=0":                    events(false, sampleEvent),
		"GET /v1/events":                             events(true, sampleEvent),
		"GET /v1/volumes/a%2Fb%3Fc":                  sampleVolume,
	}
}

func events(follow bool, evs ...api.Event) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, ": hello\n\n")
		for _, e := range evs {
			b, _ := json.Marshal(e)
			fmt.Fprintf(w, "event: %s\ndata: %s\n\n", e.Kind, b)
		}
		w.(http.Flusher).Flush()
		if follow {
			<-r.Context().Done()
		}
	}
}
