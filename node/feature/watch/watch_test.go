package watch

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeCluster is a backend with a real router, whose volumes a test can change.
type fakeCluster struct {
	*httpapi.Router
	hub *hub

	mu       sync.Mutex
	volumes  []api.Volume
	luns     []api.LUN
	reads    int
	noLeader bool
	denied   error
	view     uint64
	// before runs at the start of each request to the leader.
	before func(ctx context.Context, target string)
	caller httpapi.Caller // of the next streams
}

func newFakeCluster(t testing.TB, names ...string) *fakeCluster {
	c := &fakeCluster{Router: httpapi.NewRouter(nil)}
	for _, name := range names {
		c.volumes = append(c.volumes, api.Volume{Name: name})
	}
	c.caller.Principal.Role = api.RoleAdmin
	c.OnLeader = func(_ bool, h http.Handler) http.Handler { return h }
	c.Missing = func(_ context.Context, err error) error { return err }
	fakeRead(c, api.RouteListVolumes, func(api.VolumeQuery) (api.List[api.Volume], error) {
		volumes := slices.Clone(c.volumes)
		for i := range volumes {
			volumes[i].LeaseLeft = time.Duration(c.reads)
		}
		return httpapi.List("VolumeList", api.Status{Index: uint64(c.reads)}, volumes), nil
	})
	fakeRead(c, api.RouteGetVolume, func(q api.ByName) (api.Volume, error) {
		if i := slices.IndexFunc(c.volumes, func(v api.Volume) bool { return v.Name == q.Name }); i >= 0 {
			return c.volumes[i], nil
		}
		return api.Volume{}, api.Errorf(api.CodeNotFound, "", "not found")
	})
	fakeRead(c, api.RouteListLUNs, func(api.None) (api.List[api.LUN], error) {
		return httpapi.List("LUNList", api.Status{}, c.luns), nil
	})
	fakeRead(c, api.RouteGetSummary, func(api.None) (api.Summary, error) { return api.Summary{Targets: len(c.volumes)}, nil })
	fakeRead(c, api.RouteListAccounts, func(api.None) (none api.List[api.Account], _ error) { return none, nil })

	c.hub = newHub(c, func(context.Context) (err error) { c.change(func() { err = c.denied }); return err }, zap.NewNop())
	var wg sync.WaitGroup
	wg.Go(func() { c.hub.run(t.Context()) })
	t.Cleanup(wg.Wait)
	return c
}

// fakeRead registers a handler that runs under the lock of c, and counts its calls.
func fakeRead[Q, R any](c *fakeCluster, route api.Endpoint[Q, R], h func(Q) (R, error)) {
	httpapi.Read(c.Router, route, func(_ context.Context, _ api.Principal, q Q) (v R, err error) {
		c.change(func() { c.reads++; v, err = h(q) })
		return v, err
	})
}

func (c *fakeCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	httpapi.RawHandler(api.RouteWatch, c.hub.serve).ServeHTTP(w, r)
}

func (c *fakeCluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *fakeCluster) readCount() (n int) { c.change(func() { n = c.reads }); return n }
func (c *fakeCluster) phase() (p phase)   { c.change(func() { p.view = c.view }); return p }

func (c *fakeCluster) readLeader(ctx context.Context, target string, _ *api.Declaration) (any, error) {
	var noLeader bool
	var before func(context.Context, string)
	if c.change(func() { noLeader, before = c.noLeader, c.before }); noLeader {
		return nil, errNoLeader
	}
	if before != nil {
		before(ctx, target)
	}
	return c.ReadLocal(ctx, target)
}

// pipeWriter is a response without any buffer, so that a client that does not read blocks the server.
type pipeWriter struct{ net.Conn }

func (pipeWriter) Header() http.Header { return http.Header{} }
func (pipeWriter) WriteHeader(int)     {}
func (pipeWriter) Flush()              {}

// client is one stream.
type client struct {
	conn  net.Conn
	ended chan struct{}
	stop  func()

	mu     sync.Mutex
	id     string
	events []api.WatchEvent
}

// connect opens a stream whose client does not read yet.
func (c *fakeCluster) connect(t *testing.T, resume string, topics ...string) *client {
	ctx, cancel := context.WithCancel(t.Context())
	r := httptest.NewRequestWithContext(ctx, "GET", "/?"+url.Values{"topic": topics}.Encode(), nil)
	r.Header.Set("Last-Event-ID", resume)
	r = httpapi.WithCaller(r, c.caller)
	near, far := net.Pipe()
	cl := &client{conn: near, ended: make(chan struct{})}
	cl.stop = func() { cancel(); _ = near.Close(); <-cl.ended }
	t.Cleanup(cl.stop)
	go func() {
		defer close(cl.ended)
		defer far.Close()
		c.ServeHTTP(pipeWriter{far}, r)
	}()
	return cl
}

func (c *fakeCluster) watch(t *testing.T, resume string, topics ...string) *client {
	cl := c.connect(t, resume, topics...)
	go cl.read(t)
	return cl
}

func (cl *client) read(t *testing.T) {
	for lines := bufio.NewScanner(cl.conn); lines.Scan(); {
		cl.mu.Lock()
		switch name, value, _ := strings.Cut(lines.Text(), ": "); name {
		case "id":
			cl.id = value
		case "data":
			var e api.WatchEvent
			if err := json.Unmarshal([]byte(value), &e); err != nil {
				t.Error(err)
			}
			cl.events = append(cl.events, e)
		}
		cl.mu.Unlock()
	}
}

// expect lets some time pass, and compares the events other than heartbeats with their descriptions.
func (cl *client) expect(t *testing.T, wait time.Duration, want ...string) (heartbeats int) {
	t.Helper()
	time.Sleep(wait)
	synctest.Wait()
	cl.mu.Lock()
	defer cl.mu.Unlock()
	var got []string
	for _, e := range cl.events {
		if e.Type == api.WatchHeartbeat {
			heartbeats++
		} else {
			got = append(got, describe(e))
		}
	}
	cl.events = nil
	if !slices.Equal(got, want) {
		t.Fatalf("got the events %q, want %q", got, want)
	}
	return heartbeats
}

func describe(e api.WatchEvent) string {
	text := string(e.Type)
	if e.Keys != nil {
		text += " keys=" + strings.Join(e.Keys, ",")
	}
	for _, row := range e.Rows {
		text += " " + row.Key
	}
	if e.Total > 0 {
		text += fmt.Sprint(" total=", e.Total)
	}
	if e.Error != nil {
		text += " " + string(e.Error.Code)
	}
	if e.Stale {
		text += " stale"
	}
	return text
}

func (cl *client) hasEnded() bool {
	synctest.Wait()
	select {
	case <-cl.ended:
		return true
	default:
		return false
	}
}

func TestOnlyChangesOfThePageAreSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a", "b", "c")
		cl := c.watch(t, "", "/v1/volumes?limit=2")
		cl.expect(t, 0, "reload keys=a,b a b total=3")
		c.change(func() { c.volumes[2].Size = 1 })
		if n := cl.expect(t, 10*time.Second); n != 5 {
			t.Errorf("%d heartbeats in 10 seconds", n)
		}
		c.change(func() { c.volumes[1].Size = 1 })
		cl.expect(t, time.Second, "rows b total=3")
		c.change(func() { c.volumes = c.volumes[1:] })
		cl.expect(t, time.Second, "rows keys=b,c c total=2")
		c.change(func() { c.volumes = nil })
		cl.expect(t, time.Second, "rows keys=")
	})
}

func TestDocumentsAndFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		cl := c.watch(t, "", "/v1/volumes/a")
		cl.expect(t, 3*time.Second, "failure not_found")
		c.change(func() { c.volumes = []api.Volume{{Name: "a"}} })
		cl.expect(t, 3*time.Second, "reload")
		c.change(func() { c.volumes[0].Size = 1 })
		cl.expect(t, 3*time.Second, "reload")
	})
}

func TestOneReadingServesAllStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		var clients []*client
		for i := range 20 {
			clients = append(clients, c.watch(t, "", fmt.Sprint("/v1/volumes?limit=", 1+i%5)))
		}
		for range 50 { // reconnecting must not cause readings either
			cl := c.watch(t, "", "/v1/volumes")
			cl.expect(t, 200*time.Millisecond, "reload keys=a a total=1")
			cl.stop()
		}
		if n := c.readCount(); n != 11 {
			t.Errorf("%d readings in 10 seconds", n)
		}
		for _, cl := range clients {
			cl.stop()
		}
		time.Sleep(2 * idleTime)
		synctest.Wait()
		c.hub.mu.Lock()
		defer c.hub.mu.Unlock()
		if n := c.readCount(); n != 11 || len(c.hub.topics)+len(c.hub.sources) > 0 {
			t.Errorf("without streams: %d readings, %d topics and %d sources", n-11, len(c.hub.topics), len(c.hub.sources))
		}
	})
}

func TestResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const topic, all = "/v1/volumes", "reload keys=a,b a b total=2"
		c := newFakeCluster(t, "a", "b")
		first := c.watch(t, "", topic)
		first.expect(t, 0, all)
		first.stop()
		time.Sleep(10 * time.Second)
		c.change(func() { c.volumes[1].Size = 1 })
		for id, want := range map[string]string{first.id: "rows b total=2", "x" + first.id: all, first.id + "99": all} {
			cl := c.watch(t, id, topic)
			cl.expect(t, 0, want)
			cl.stop()
		}
		other := c.watch(t, first.id, topic+"?limit=5")
		other.expect(t, 0, all)
		other.stop()
		newFakeCluster(t, "a", "b").watch(t, first.id, topic).expect(t, 0, all)
		time.Sleep(2 * idleTime)
		c.watch(t, first.id, topic).expect(t, 0, all)
	})
}

func TestSlowClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const topic = "/v1/volumes"
		c := newFakeCluster(t, "a", "b")
		fast, slow, stuck := c.watch(t, "", topic), c.connect(t, "", topic), c.connect(t, "", topic)
		fast.expect(t, 0, "reload keys=a,b a b total=2")
		for i := range 5 {
			c.change(func() { c.volumes[0].Size = int64(i + 1) })
			fast.expect(t, time.Second, "rows a total=2")
		}
		go slow.read(t)
		slow.expect(t, 0, "reload keys=a,b a b total=2")
		if time.Sleep(writeTimeout); !stuck.hasEnded() || slow.hasEnded() {
			t.Errorf("ended: the stuck client %v, the slow client %v", stuck.hasEnded(), slow.hasEnded())
		}
	})
}

func TestFailoverAndLossOfQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		cl := c.watch(t, "", "/v1/volumes")
		cl.expect(t, 0, "reload keys=a a total=1")

		// A change of the membership postpones one reading, but constant changes do not starve the stream.
		c.change(func() { c.view++; c.volumes[0].Size = 1 })
		cl.expect(t, time.Second)
		c.change(func() { c.view++ })
		cl.expect(t, time.Second, "rows a total=1")

		c.change(func() { c.noLeader = true })
		cl.expect(t, electionGrace)
		cl.expect(t, 5*time.Second, "rows total=1 stale")
		c.watch(t, "", "/v1/volumes/a").expect(t, 0, "reload stale")
		c.change(func() { c.noLeader = false })
		cl.expect(t, time.Second, "rows total=1")
	})
}

// hang makes the readings of the paths with a prefix wait until the returned function is called.
func (c *fakeCluster) hang(prefix string) (release func()) {
	released := make(chan struct{})
	c.change(func() {
		c.before = func(ctx context.Context, target string) {
			if strings.HasPrefix(target, prefix) {
				select {
				case <-released:
				case <-ctx.Done():
				}
			}
		}
	})
	return func() { close(released) }
}

// Heartbeats alone would let a client take its last content for current.
func TestOverdueReadingIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		cl := c.watch(t, "", "/v1/volumes")
		cl.expect(t, 0, "reload keys=a a total=1")
		release := c.hang("/v1/volumes")
		cl.expect(t, 5*time.Second)
		cl.expect(t, 5*time.Second, "failure timeout")
		release()
		cl.expect(t, 0, "reload keys=a a total=1")
	})
}

func TestSlowPathsDoNotDelayTheSummary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		summary := c.watch(t, "", "/v1/summary")
		summary.expect(t, 0, "reload")
		c.hang("/v1/volumes/")
		for i := range maxReads {
			c.watch(t, "", fmt.Sprint("/v1/volumes/v", i))
		}
		synctest.Wait()
		queued := c.watch(t, "", "/v1/luns")
		c.change(func() { c.volumes = []api.Volume{{Name: "a"}} })
		summary.expect(t, time.Second, "reload")
		queued.expect(t, 10*time.Second, "failure timeout")
	})
}

// An HTTP server contains the panic of a handler, so a stream must not turn it into a lost node.
func TestPanicOfAHandlerFailsOnlyItsTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		c.before = func(context.Context, string) { panic("a bug") }
		cl := c.watch(t, "", "/v1/volumes")
		cl.expect(t, 0, "failure internal")
		c.change(func() { c.before = nil })
		cl.expect(t, time.Second, "reload keys=a a total=1")
	})
}

func TestOneUserCannotExhaustTheLimits(t *testing.T) {
	for name, topic := range map[string]func(i int) string{
		"streams": func(int) string { return "/v1/volumes" },
		"topics":  func(i int) string { return fmt.Sprint("/v1/volumes?limit=", i+1) },
		"paths":   func(i int) string { return fmt.Sprint("/v1/volumes/v", i) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t)
				as := func(user string) {
					c.caller.Principal = api.Principal{Kind: api.KindUser, Name: user, Role: api.RoleViewer}
				}
				as("greedy")
				var clients []*client
				for i := 0; i == 0 || !clients[len(clients)-1].hasEnded(); i += 4 {
					clients = append(clients, c.watch(t, "", topic(i), topic(i+1), topic(i+2), topic(i+3)))
				}
				as("other")
				c.watch(t, "", "/v1/summary").expect(t, 0, "reload")

				for _, cl := range clients {
					cl.stop()
				}
				as("greedy")
				c.watch(t, "", "/v1/luns").expect(t, 0, "reload keys=")
			})
		})
	}
}

func TestStreamEndsWithItsAuthorization(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "a")
		cl := c.watch(t, "", "/v1/volumes")
		cl.expect(t, 0, "reload keys=a a total=1")
		c.change(func() { c.denied, c.volumes[0].Size = errors.New("revoked"), 1 })
		if cl.expect(t, time.Second); !cl.hasEnded() {
			t.Error("the stream is still open")
		}
	})
}

func TestInvalidRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		status := func(query string) int {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			w := httptest.NewRecorder()
			c.ServeHTTP(w, httpapi.WithCaller(httptest.NewRequestWithContext(ctx, "GET", "/?"+query, nil), c.caller))
			return w.Code
		}
		many := url.Values{}
		for i := range api.MaxWatchTopics + 1 {
			many.Add("topic", fmt.Sprint("/v1/volumes/v", i))
		}
		for _, query := range []string{"", "topics=/v1/volumes", "topic=/v1/nothing", "topic=/v1/accounts", "topic=v1/volumes",
			"topic=/v1/volumes/../accounts", "topic=/v1/volumes%3Fsort=nothing", "topic=/v1/volumes%23x", "topic=%zz", many.Encode(),
			"topic=/v1/summary%3Fx=1", "topic=/v1/summary%3Flimit=1", "topic=/v1/volumes%3Ffilter=db"} {
			if code := status(query); code != api.CodeUsage.HTTP() {
				t.Errorf("%.60s: status %d", query, code)
			}
		}
		var last *client
		for range maxStreams {
			last = c.watch(t, "", "/v1/volumes")
		}
		synctest.Wait()
		if code := status("topic=/v1/volumes"); code != api.CodeConflict.HTTP() {
			t.Errorf("one stream too many: status %d", code)
		}
		last.stop()
		if code := status("topic=/v1/volumes"); code != http.StatusOK {
			t.Errorf("after another stream has ended: status %d", code)
		}
	})
}

// BenchmarkRound measures one reading and the events of 20 streams, with 500 volumes and 5,000 LUNs.
// Every tenth volume changes in each round.
func BenchmarkRound(b *testing.B) {
	for _, text := range []string{"/v1/volumes?limit=50&sort=-health", "/v1/volumes", "/v1/luns?limit=50&q=v12", "/v1/luns"} {
		b.Run(strings.TrimPrefix(text, "/v1/"), func(b *testing.B) {
			c := newFakeCluster(b)
			for i := range 500 {
				c.volumes = append(c.volumes, api.Volume{Name: fmt.Sprint("v", i), Health: api.HealthOK, Primary: "n1",
					Members: []api.Replica{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}})
			}
			for i := range 5000 {
				iqn := fmt.Sprint("iqn.2026-11.example:t", i/10)
				c.luns = append(c.luns, api.LUN{Target: iqn, LUN: i % 10, Volume: fmt.Sprint("v", i%500),
					URLs: slices.Repeat([]string{"iscsi://192.0.2.1:3260/" + iqn}, 3)})
			}
			t, err := parseTopic(c, text)
			if err != nil {
				b.Fatal(err)
			}
			s := &source{}
			subs := slices.Repeat([]subscription{{topic: t, source: s}}, 20)
			round := func() (bytes int) {
				for i := 0; i < len(c.volumes); i += 10 {
					c.volumes[i].Epoch++
				}
				v, err := c.ReadLocal(b.Context(), t.target)
				s.latest.Store(newReading(v, err, false))
				for i := range subs {
					event, err := c.hub.update(&subs[i])
					if err != nil {
						b.Fatal(err)
					}
					bytes = len(event)
				}
				return bytes
			}
			first, later := round(), 0
			for b.Loop() {
				later = round()
			}
			b.ReportMetric(float64(first), "B/reload")
			b.ReportMetric(float64(later), "B/event")
		})
	}
}
