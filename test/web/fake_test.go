package web

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/webui"
)

// The size of the fake cluster. Each volume has ten LUNs, and each target has ten LUNs and ten
// sessions.
const (
	fakeVolumes  = 500
	fakeTargets  = 500
	fakeLUNs     = 5000
	fakeSessions = 5000
)

var fakeNodes = []string{"n1", "n2", "n3"}

// fakeShare stands in for a running share, which needs a kernel with nfsd.
var fakeShare = api.Share{Name: "office", State: api.ShareOnline, Service: "office", Volume: "office", Node: "n1",
	Address: "192.0.2.60", SMB: true, NFS: []api.ShareExport{{Network: "192.0.2.0/24", Access: "rw"}},
	Usage:   &api.ShareUsage{Used: 1 << 30, Free: 9 << 30},
	Clients: []api.ShareClient{{Protocol: "smb", Address: "192.0.2.7", User: "alice"}}}

// fakeControl stands in for the control process of a large, busy cluster. It accepts any session,
// and uses the product's code to filter, sort and page its lists.
type fakeControl struct {
	mux     http.ServeMux // dispatches to the handlers
	readers map[string]httpapi.Handler
}

// startFakeSuite serves the real console in front of a fakeControl, and starts the browser.
func startFakeSuite(t testing.TB, suite string) *driver {
	t.Helper()
	testproc.Need(t, "chromium", "node")
	control := httptest.NewServer(&newFakeControl().mux)
	t.Cleanup(control.Close)
	handler, err := webui.New(webui.Config{
		Dial: func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", control.Listener.Addr().String())
		},
		Site: func() webui.Site { return webui.Site{Cluster: "large", Node: "n1"} },
	})
	if err != nil {
		t.Fatal(err)
	}
	console := httptest.NewUnstartedServer(handler)
	console.EnableHTTP2 = true
	console.Config.ErrorLog = zap.NewStdLog(zap.NewNop()) // Chromium aborts its first handshake with an unknown certificate
	console.StartTLS()
	t.Cleanup(console.Close)
	return startDriver(t, setup{Suite: suite, Nodes: []nodeInfo{{Name: "n1", Origin: console.URL}}},
		func(_ testing.TB, r request) (any, error) {
			return nil, fmt.Errorf("the fake cluster cannot %s", r.Kind)
		})
}

func fixed(response any) httpapi.Handler {
	return func(*http.Request) (any, error) { return response, nil }
}

func listOf[T any](items []T) api.List[T] { return api.List[T]{APIVersion: api.Version, Items: items} }

func newFakeControl() *fakeControl {
	nodes, volumes, targets, luns, sessions := fakeObjects()
	counted := func(n int, state string) api.Count { return api.Count{Total: n, ByState: map[string]int{state: n}} }
	session := fixed(api.WebSession{User: "admin", Role: api.RoleAdmin, Cluster: "large", Node: "n1", Now: time.Now(),
		Expires: time.Now().Add(12 * time.Hour), Others: []api.WebPeer{}})
	f := &fakeControl{readers: map[string]httpapi.Handler{
		api.PathWebSession: session,
		api.PathSummary: fixed(api.Summary{Health: api.HealthOK, Cluster: "large", Node: "n1", Problems: []api.Problem{},
			Quorum: api.Quorum{Quorate: true, Leader: "n1", Voters: fakeNodes, Online: fakeNodes, Survives: 1},
			Nodes:  counted(len(nodes), "online"), Volumes: counted(fakeVolumes, "ok"), LUNs: counted(fakeLUNs, "ok"),
			Targets: fakeTargets, Sessions: new(fakeSessions), Initiators: new(fakeSessions)}),
		api.PathNodes: fixed(listOf(nodes)), api.PathVolumes: fixed(listOf(volumes)),
		api.PathTargets: fixed(listOf(targets)), api.PathLUNs: fixed(listOf(luns)),
		api.PathShares: fixed(listOf([]api.Share{fakeShare})), api.PathShares + "/{name}": fixed(fakeShare),
		api.PathSessions: func(*http.Request) (any, error) {
			busy, seconds := slices.Clone(sessions), uint64(time.Since(sessions[0].Since).Seconds())
			for i := range busy {
				busy[i].Commands, busy[i].ReadBytes, busy[i].WriteBytes = seconds*100, seconds<<20, seconds<<18
			}
			return listOf(busy), nil
		},
		api.PathRates: func(r *http.Request) (any, error) {
			rates, selected := []api.VolumeRates{}, r.URL.Query()["volume"]
			for i := range volumes {
				if v := &volumes[i]; len(selected) == 0 || slices.Contains(selected, v.Name) {
					rates = append(rates, api.VolumeRates{Name: v.Name, UUID: v.UUID, Rates: busyRates()})
				}
			}
			return listOf(rates), nil
		},
		api.PathHistory: func(r *http.Request) (any, error) {
			return busyHistory(api.HistoryRange(r.URL.Query().Get("range"))), nil
		},
	}}
	for _, r := range api.Routes {
		if r.Method != http.MethodGet || r.Out == nil || r.Streams() {
			continue
		}
		if f.readers[r.Path] == nil {
			empty := reflect.New(reflect.TypeOf(r.Out)).Elem()
			if items := empty.FieldByName("Items"); items.IsValid() {
				items.Set(reflect.MakeSlice(items.Type(), 0, 0))
			}
			f.readers[r.Path] = fixed(empty.Interface())
		}
		f.mux.Handle(r.Pattern(), f.readers[r.Path])
	}
	f.mux.Handle("POST /worker/touch", session)
	f.mux.HandleFunc("GET "+api.PathWatch, f.watch)
	return f
}

func fakeObjects() (nodes []api.Node, volumes []api.Volume, targets []api.Target, luns []api.LUN, sessions []api.Session) {
	now := time.Now().UTC()
	for i, name := range fakeNodes {
		nodes = append(nodes, api.Node{Name: name, State: api.NodeOnline, Index: i + 1, Vote: "voter", Control: "up",
			Roles: []string{"voter", "storage"}, Since: now})
	}
	for i := range fakeVolumes {
		v := api.Volume{Name: fmt.Sprintf("vol%03d", i), UUID: fmt.Sprintf("00000000-0000-4000-8000-%012d", i), Size: 100 << 30,
			BlockSize: 512, State: "ready", Health: api.HealthOK, Primary: fakeNodes[i%3], Next: fakeNodes[(i+1)%3],
			ISR: fakeNodes, Replicas: fakeNodes}
		v.Members = []api.Replica{{Node: v.Primary, State: "primary", Role: "serving"},
			{Node: v.Next, State: "in-sync", Role: "standby"}, {Node: fakeNodes[(i+2)%3], State: "in-sync", Role: "standby"}}
		volumes = append(volumes, v)
	}
	for i := range fakeTargets {
		t := api.Target{IQN: fmt.Sprintf("iqn.2026-11.test:large.t%03d", i), TID: i + 1, ACL: api.ACL{Open: true},
			Sessions: fakeSessions / fakeTargets}
		for n := range fakeLUNs / fakeTargets {
			v := &volumes[len(luns)%fakeVolumes]
			lun := api.LUN{Target: t.IQN, LUN: n + 1, Volume: v.Name, State: api.HealthOK, WWID: fmt.Sprintf("36%031d", len(luns))}
			t.LUNs, luns, v.LUNs = append(t.LUNs, lun), append(luns, lun), append(v.LUNs, fmt.Sprint(t.IQN, "/", n+1))
		}
		for n := range t.Sessions {
			sessions = append(sessions, api.Session{Node: fakeNodes[n%3], Target: t.IQN, TSIH: uint16(len(sessions) + 1), Since: now,
				Initiator: fmt.Sprintf("iqn.2026-11.test:host%04d", len(sessions)/3), Address: "192.0.2.20:40000"})
		}
		targets = append(targets, t)
	}
	return nodes, volumes, targets, luns, sessions
}

func busyRates() api.Rates {
	rate := func(n int) *float64 { return new(float64(n + rand.IntN(n))) }
	latency := func(d time.Duration) *int64 { return new(int64(d + rand.N(d))) }
	return api.Rates{ReadIOPS: rate(800), WriteIOPS: rate(300), ReadBytes: rate(20 << 20), WriteBytes: rate(5 << 20),
		ReadP50: latency(200 * time.Microsecond), ReadP99: latency(time.Millisecond), WriteP50: latency(time.Millisecond),
		WriteP99: latency(4 * time.Millisecond), Used: new(int64(40 << 30)), Size: new(int64(100 << 30))}
}

func busyHistory(period api.HistoryRange) api.History {
	steps, length := int64(360), int64(10)
	switch period {
	case api.HistoryDay:
		steps, length = 288, 300
	case api.HistoryMonth:
		steps, length = 720, 3600
	default:
		period = api.HistoryHour
	}
	h := api.History{Range: period, Step: time.Duration(length) * time.Second, Current: busyRates(),
		Failovers: []api.HistoryFailover{}}
	for i := range steps {
		s, r := &h.Series, busyRates()
		s.Time = append(s.Time, (time.Now().Unix()/length-steps+i)*length)
		s.ReadIOPS, s.WriteIOPS = append(s.ReadIOPS, r.ReadIOPS), append(s.WriteIOPS, r.WriteIOPS)
		s.ReadBytes, s.WriteBytes = append(s.ReadBytes, r.ReadBytes), append(s.WriteBytes, r.WriteBytes)
		s.ReadP50, s.ReadP99 = append(s.ReadP50, r.ReadP50), append(s.ReadP99, r.ReadP99)
		s.WriteP50, s.WriteP99 = append(s.WriteP50, r.WriteP50), append(s.WriteP99, r.WriteP99)
		s.Used, s.Size, s.Provisioned = append(s.Used, r.Used), append(s.Size, r.Size), append(s.Provisioned, r.Provisioned)
	}
	return h
}

// watch implements api.WatchEvent for a cluster in which objects change, but neither appear nor
// disappear.
func (f *fakeControl) watch(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	send := func(e api.WatchEvent) bool {
		e.Time = time.Now()
		b, err := json.Marshal(e)
		fmt.Fprintf(w, "event: %s\ndata: %s\n\n", e.Type, b)
		return err == nil && http.NewResponseController(w).Flush() == nil
	}
	sent := map[string][]api.WatchRow{}
	for send(api.WatchEvent{Type: api.WatchHeartbeat}) {
		for _, topic := range r.URL.Query()["topic"] {
			before, known := sent[topic]
			if known && !strings.HasPrefix(topic, api.PathSessions) { // only the sessions change
				continue
			}
			e := f.reload(r.Context(), topic)
			sent[topic] = e.Rows
			if known {
				rows := e.Rows
				e.Type, e.Keys, e.Rows = api.WatchRows, nil, nil
				for i, row := range rows {
					if !bytes.Equal(row.Item, before[i].Item) {
						e.Rows = append(e.Rows, row)
					}
				}
			}
			if (!known || len(e.Rows) > 0) && !send(e) {
				return
			}
		}
		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// reload returns the event with the present content of a topic.
func (f *fakeControl) reload(ctx context.Context, topic string) api.WatchEvent {
	failure := func(err error) api.WatchEvent {
		return api.WatchEvent{Type: api.WatchFailure, Topic: topic, Error: api.AsError(err)}
	}
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, topic, nil)
	_, pattern := f.mux.Handler(r)
	read := f.readers[strings.TrimPrefix(pattern, "GET ")]
	if read == nil {
		return failure(api.Errorf(api.CodeUsage, "", "the topic %s has no route", topic))
	}
	response, err := read(r)
	if err != nil {
		return failure(err)
	}
	e := api.WatchEvent{Type: api.WatchReload, Topic: topic}
	list, isList := httpapi.ListingOf(response)
	if !isList {
		if e.Document, err = json.Marshal(response); err != nil {
			return failure(err)
		}
		return e
	}
	query, err := list.ParseQuery(r.URL.Query())
	if err != nil {
		return failure(err)
	}
	page := list.Select(query)
	e.Total, e.Next, e.Keys = page.Total, page.Next, query.Keys(list.Items, page.Indexes)
	for n, i := range page.Indexes {
		item, err := query.Encode(list.Items.Index(i))
		if err != nil {
			return failure(err)
		}
		e.Rows = append(e.Rows, api.WatchRow{Key: e.Keys[n], Item: item})
	}
	return e
}
