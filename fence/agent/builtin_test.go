package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// fakeBuiltin prints its input, and behaves as the option do= specifies.
type fakeBuiltin struct{ meta *Metadata }

func (f fakeBuiltin) Metadata() *Metadata { return f.meta }

func (f fakeBuiltin) Do(ctx context.Context, a Action, params map[string]string, out io.Writer) error {
	fmt.Fprintf(out, "%s %v\n", a, params)
	switch params["do"] {
	case "off":
		return fmt.Errorf("asked: %w", ErrOff)
	case "fail":
		return errors.New("no luck")
	case "hang":
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// A built-in agent follows the same rules as external agents for metadata, rejected requests,
// option names, timeouts and masking.
func TestBuiltin(t *testing.T) {
	t.Parallel()
	meta, err := ParseMetadata([]byte(`<resource-agent name="own"><parameters>` + plainParams +
		`<parameter name="do"/></parameters><actions>` + plainActions + `</actions></resource-agent>`))
	if err != nil {
		t.Fatal(err)
	}
	r := New(Config{Node: "n1", Dirs: []string{t.TempDir()}, Builtin: map[string]Builtin{"own": fakeBuiltin{meta}}})
	if l, err := r.Installed(); err != nil || strings.Join(l, " ") != "own" {
		t.Errorf("%v, %v", l, err)
	}
	for _, c := range []struct {
		a       Action
		do      string
		outcome fencing.Outcome
		exit    int
		power   Power
	}{
		{Off, "", fencing.OK, 0, PowerUnknown}, {Off, "fail", fencing.Failed, 1, PowerUnknown},
		{Off, "off", fencing.Failed, 2, PowerUnknown},
		{Status, "", fencing.OK, 0, PowerOn}, {Status, "off", fencing.OK, 2, PowerOff},
		{Off, "hang", fencing.TimedOut, -1, PowerUnknown},
	} {
		timeout := patience
		if c.do == "hang" {
			timeout = 500 * time.Millisecond
		}
		res := runAgent(t, r, Request{Agent: "own", Action: c.a, Target: "n2",
			Timeout: timeout, Params: map[string]string{"do": c.do, "passwd": "s3cret", "login": "a=b"}})
		if res.Outcome != c.outcome || res.ExitCode != c.exit || res.Power != c.power || res.OK() != (res.Why == "") {
			t.Errorf("%s %s: %+v", c.a, c.do, res)
		}
		if want := fmt.Sprintf("%s map[do:%s nodename:n2 password:*** plug:n2 username:a=b]\n", c.a, c.do); res.Output != want {
			t.Errorf("%q, want %q", res.Output, want)
		}
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	r.cfg.Clock = cancelDuring(DefaultTimeout, func() { cancel(errors.New("the node lease ended")) })
	res, err := r.Run(ctx, Request{Agent: "own", Action: Off, Target: "n2", Params: map[string]string{"do": "hang"}})
	if err != nil || !res.Cancelled || res.Outcome != fencing.Failed || !strings.Contains(res.Why, "lease ended") {
		t.Errorf("%+v, %v", res, err)
	}
	for want, q := range map[error]Request{ErrSelf: {Agent: "own", Action: Off, Target: "n1"},
		ErrNoAction: {Agent: "own", Target: "n2"}, ErrNotAdvertised: {Agent: "own", Action: ValidateAll, Target: "n2"}} {
		if _, err := r.Run(t.Context(), q); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}
