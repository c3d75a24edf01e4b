package cmanconf

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	fences "github.com/blockhouse-san/blockhouse/node/feature/fencing"
)

// Release 0.2.0 stored a password inside an option of a device or a method in cleartext.
func TestUnsealedPasswordsAreNotShown(t *testing.T) {
	t.Parallel()
	device := fencing.Device{Name: "pdu", Agent: "fence_apc", Actions: []string{"on", "off", "reboot", "status"},
		Params: map[string]string{"ip": "https://ann:hush1@pdu/", "username": "ann"}}
	ways := fencing.Ways{Node: "n1", Ways: []fencing.Way{{Name: "power", Uses: []fencing.Use{
		{Device: "pdu", Plug: "1", Params: map[string]string{"devices": "iscsi://ann%hush2@san/1"}}}}}}
	h := localnodetest.Lead(t, t.TempDir(), env.NewManual(env.Boot(time.Hour)))
	localnodetest.Populate(t, h.Raft)
	localnodetest.Must(t, h.Raft, fencing.DeviceSet{Device: device})
	localnodetest.Must(t, h.Raft, fencing.WaysSet{Ways: ways})
	deps := feature.Deps{Base: h.Base(),
		View: func(context.Context) (p status.View) {
			h.Cluster().Read(func(v machines.View) { p.Members = v.Members.State() })
			p.Members.Name = "alpha"
			return p
		}}
	cc := New(deps, &fences.Fences{})
	export := func(secrets bool) api.ClusterConfExport {
		out, err := cc.Export(t.Context(), api.Principal{}, api.ClusterConfQuery{Secrets: secrets})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	imported := func(text string) *confImport {
		return compared(t, text, []fencing.Device{device}, nil, map[string]fencing.Ways{"n1": ways})
	}

	masked, open := export(false), export(true)
	if strings.Contains(masked.Text, "hush") || len(masked.LeftOut) != 2 {
		t.Errorf("the export without secrets leaves out %q:\n%s", masked.LeftOut, masked.Text)
	}
	if strings.Count(open.Text, "hush") != 2 {
		t.Errorf("the export with secrets lacks one:\n%s", open.Text)
	}
	if shown := fences.MethodsOf(ways).Order(); strings.Contains(shown, "hush") {
		t.Errorf("the methods are shown as %s", shown)
	}
	for _, text := range []string{masked.Text, open.Text} {
		c := imported(text)
		if c.out.Refused || len(c.setDevices)+len(c.setWays) > 0 || strings.Contains(fmt.Sprint(c.out), "hush") {
			t.Errorf("the import of an export changes or shows something: %+v\n%s", c.out, text)
		}
	}

	c := imported(strings.NewReplacer(`username="ann"`, `username="bob"`, `name="power"`, `name="mains"`).Replace(masked.Text))
	if len(c.setDevices) != 1 || c.setDevices[0].secret["ip"] != device.Params["ip"] ||
		len(c.setWays) != 1 || !strings.Contains(fmt.Sprint(c.setWays), "hush2") {
		t.Errorf("the import of a changed export loses a password: %v %v %v", c.refusals(), c.setDevices, c.setWays)
	}
	if c := imported(strings.Replace(masked.Text, "@san/", "@other/", 1)); !c.out.Refused {
		t.Errorf("a masked password that the cluster does not have is accepted: %v", c.setWays)
	}
}
