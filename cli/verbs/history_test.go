package verbs

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestHistory(t *testing.T) {
	t.Parallel()
	// The steps are unrecorded, busy, unknown and idle.
	rates := func(busy float64) []*float64 { return []*float64{nil, &busy, nil, new(0.0)} }
	latencies := func(d time.Duration) []*int64 { return []*int64{nil, new(int64(d)), nil, nil} }
	sizes := func(n int64) []*int64 { return []*int64{nil, &n, nil, &n} }
	h := api.History{APIVersion: api.Version, Volume: "db", Range: api.HistoryHour, Step: 10 * time.Second,
		Series: api.HistorySeries{Time: []int64{now.Unix() - 40, now.Unix() - 30, now.Unix() - 20, now.Unix() - 10},
			ReadIOPS: rates(3100), WriteIOPS: rates(812), ReadBytes: rates(48 << 20), WriteBytes: rates(12 << 20),
			ReadP50: latencies(120 * time.Microsecond), ReadP99: latencies(410 * time.Microsecond),
			WriteP50: latencies(time.Millisecond), WriteP99: latencies(2100 * time.Microsecond),
			Used: sizes(61 << 30), Size: sizes(100 << 30), Provisioned: make([]*int64, 4)},
		FailoverCount: 2, Failovers: []api.HistoryFailover{
			{Time: now, Volume: "db", From: "n3", To: "n1", Pause: 410 * time.Millisecond},
			{Time: now.Add(-time.Minute), Volume: "db", From: "n1", To: "n3", Pause: 2 * time.Second, Failure: true}}}
	f := newFake(t, map[string]any{"GET /v1/history?range=1h&volume=db": h})

	var transcript strings.Builder
	for _, flags := range []string{"", "-o wide -n 2", "--failovers"} {
		args := strings.Fields("history --volume db " + flags)
		r := f.run(t, "", args...)
		if r.code != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
		transcript.WriteString("$ " + strings.Join(args, " ") + "\n" + r.out + r.err)
	}
	golden(t, "history.table", transcript.String())

	var got api.History
	if err := json.Unmarshal([]byte(f.run(t, "", "history", "--volume", "db", "-o", "json").out), &got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(h, got); diff != "" {
		t.Errorf("-o json changes the document:\n%s", diff)
	}

	sent := len(f.requests())
	for _, flags := range []string{"--volume=", "--node=", "--volume a --node b", "--volume a --volume b", "--range 2h",
		"--range=", "-n -1", "-o json -n 3", "-o yaml --failovers", "db"} {
		if r := f.run(t, "", strings.Fields("history "+flags)...); r.code != api.CodeUsage.Exit() {
			t.Errorf("history %s: got %+v, want a usage error", flags, r)
		}
	}
	if got := f.requests()[sent:]; len(got) > 0 {
		t.Errorf("invalid commands sent %v", got)
	}
}
