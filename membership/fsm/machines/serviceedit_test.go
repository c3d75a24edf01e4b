package machines_test

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func mounting(device string) service.Spec {
	return service.Spec{Name: "db",
		Resources: []service.Resource{{Type: "fs", Name: "fs",
			Params: map[string]string{"device": device, "directory": "/srv"}}}}
}

func (l *log) edit(request string, spec service.Spec) error {
	return l.apply(service.Define{Request: request, Spec: spec, Version: l.service(spec.Name).Version, Live: true}).Err
}

// A node that is lost before it has applied an edit may still write to the disk that the edit removed.
func TestAnEditIsPendingUntilTheOwnerAppliesIt(t *testing.T) {
	t.Parallel()
	l := owned(t)
	if err := l.edit("1", mounting("/dev/sdb")); err != nil {
		t.Fatal(err)
	}
	if err := l.edit("2", newService("db")); !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("a second edit while the first is pending: %v", err)
	}
	report := service.Report{Name: "db", Seq: 1, Node: "n2", Incarnation: 1, Phase: service.Started, Now: epochStart,
		Applied: l.service("db").Version}
	l.apply(report)
	if err := l.edit("3", newService("db")); err != nil {
		t.Fatalf("an edit after the first was applied: %v", err)
	}
	l.apply(report) // it is late, and does not confirm the newer edit
	l.lose(fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}})
	l.apply(service.Lapse{Node: "n2", Incarnation: 1})
	if l.service("db").Owner == nil {
		t.Error("the service is free although its lost node may have /dev/sdb mounted")
	}
}

func TestAnEditCannotCreateACycle(t *testing.T) {
	t.Parallel()
	l := owned(t)
	web, cache, db := newService("web"), newService("cache"), newService("db")
	cache.With, web.After, db.Depend = "db", []string{"cache"}, "web"
	must[service.Service](l, service.Define{Request: "c", Spec: cache})
	must[service.Service](l, service.Define{Request: "w", Spec: web})
	var e *fsm.Error
	if err := l.edit("1", db); !errors.As(err, &e) ||
		e.Why != "circular dependency: db depends on web depends on cache depends on db" {
		t.Errorf("got %v", err)
	}
	if err := l.apply(service.Remove{Name: "cache"}).Err; !errors.Is(err, fsm.ErrRefused) {
		t.Errorf("removing a required service: %v", err)
	}
}

// Release 0.2.0 stops at an entry with a field that it does not know.
func TestNewFieldsOfServicesWaitForTheThirdFormat(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	define := func(change func(*service.Define)) fsm.Command {
		c := service.Define{Request: "d", Spec: newService("db")}
		change(&c)
		return c
	}
	for _, c := range []fsm.Command{
		define(func(c *service.Define) { c.Live = true }),
		define(func(c *service.Define) { c.Spec.Interval = time.Minute }),
		define(func(c *service.Define) { c.Spec.After = []string{"a"} }),
		define(func(c *service.Define) { c.Spec.With = "a" }),
		define(func(c *service.Define) { c.Spec.Apart = []string{"a"} }),
		define(func(c *service.Define) {
			c.Spec.Resources[0].Children = []service.Resource{{Type: "ip", Name: "b",
				Timeouts: service.Timeouts{Stop: time.Minute}}}
		}),
		define(func(c *service.Define) { c.Spec.NoProbe = true }),
		service.Report{Name: "db", Seq: 1, Node: "n1", Incarnation: 1, Phase: service.Started, Now: epochStart, Applied: 7},
	} {
		e, err := fsm.Encode(c)
		if err != nil {
			t.Fatal(err)
		}
		if old, current := l.c.Check(e, 2, 3), l.c.Check(e, 3, 3); old == nil || current != nil {
			t.Errorf("%+v: in format 2: %v; in format 3: %v", c, old, current)
		}
	}
}
