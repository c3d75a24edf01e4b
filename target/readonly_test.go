package target

import (
	"bytes"
	"crypto/rand"
	"testing"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

const readerName = "iqn.2026-01.net.host:reader"

func TestReadOnlyInitiator(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	l.Removable = true
	b := newBench(t, Options{}, l)
	b.conf.Targets[0].ACL.ReadOnly = []string{"iqn.2026-01.net.host:READER"}
	b.apply()
	writer, reader := b.ready(loginOpt{}), b.ready(loginOpt{name: readerName})
	writer.do(0, scsi.Write(0, 1, false), fill('w', 1), 0).want(t, "write", scsi.StatusGood, 0, 0)
	for c, want := range map[*client]bool{writer: false, reader: true} {
		if got := c.do(0, scsi.ModeSense10(0x3f, 0, 255), nil, 255).data[3]&0x80 != 0; got != want {
			t.Errorf("the write-protect bit is %v, want %v", got, want)
		}
	}

	for _, cmd := range scsi.Commands {
		if cmd.Effect != scsi.EffectWrite && cmd.Effect != scsi.EffectReserve && cmd.Effect != scsi.EffectConfig {
			continue
		}
		cdb, out := validCommand(t, cmd)
		r := reader.do(0, cdb, out, 0)
		if r.sense != nil && r.sense.Key == scsi.IllegalRequest && (cmd.SA == scsi.SASetTPG && cmd.Op == scsi.OpMaintenanceOut ||
			!b.srv.list()[0].tgt.entry(0).lu.supports(cmd)) {
			continue // no initiator has this command
		}
		r.want(t, cmd.Name, scsi.StatusCheckCondition, scsi.DataProtect, scsi.ASCWriteProtected)
	}
	for _, f := range []iscsi.TaskFunc{iscsi.FuncClearTaskSet, iscsi.FuncLUReset, iscsi.FuncTargetWarmReset,
		iscsi.FuncTargetColdReset} {
		var r iscsi.TaskMgmtResponse
		reader.tmf(f, 0, iscsi.ReservedTag, 0)
		if reader.must(&r); r.Response != iscsi.TaskRejected {
			t.Errorf("%v: %v", f, r.Response)
		}
	}
	if r := reader.do(0, scsi.Read(0, 1), nil, 512); !bytes.Equal(r.data, fill('w', 1)) {
		t.Errorf("read: %v, %.8q", r.sense, r.data)
	}
	writer.do(0, scsi.Write(0, 1, false), fill('x', 1), 0).want(t, "write afterwards", scsi.StatusGood, 0, 0)

	b.conf.Targets[0].ACL.ReadOnly = []string{"iqn.2026-01.net.host:a"}
	b.apply()
	writer.gone()
	reader.gone()
}

// validCommand returns a CDB of cmd that passes the checks of its fields, and its data.
func validCommand(t *testing.T, cmd *scsi.Command) (scsi.CDB, []byte) {
	var args []scsi.Arg
	set := func(id scsi.FieldID, v uint64) { args = append(args, scsi.Arg{ID: id, Value: v}) }
	switch {
	case cmd.Op == scsi.OpStartStopUnit:
		set(scsi.FLoEj, 1)
	case cmd.Op == scsi.OpPersistentReserve:
		set(scsi.FType, uint64(scsi.PRWriteExclusive))
		set(scsi.FParamLen, 24)
	case cmd.Op == scsi.OpSanitize && cmd.SA == scsi.SASanitizeOverwrite:
		set(scsi.FParamLen, 8)
	case cmd.Xfer == scsi.XferBlocks, cmd.Xfer == scsi.XferOneBlock, cmd.Xfer == scsi.XferTwice:
		set(scsi.FCount, 1)
	}
	cdb, err := scsi.Build(cmd.Op, cmd.SA, args...)
	if err != nil {
		t.Fatal(err)
	}
	return cdb, make([]byte, cdb.TransferLength(512))
}

// A login that began before its initiator lost access does not open a session.
func TestLoginThatOutlastsItsAccess(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		want   iscsi.LoginStatus
		revoke func(*Target)
	}{
		{iscsi.StatusAuthFailure, func(x *Target) { x.Auth.Accounts = []Account{{"new", Secret("the new secret 1")}} }},
		// A disk that is detached and attached again has the same account name and a new secret.
		{iscsi.StatusAuthFailure, func(x *Target) { x.Auth.Accounts = []Account{{"old", Secret("the new secret 1")}} }},
		{iscsi.StatusForbidden, func(x *Target) { x.ACL = ACL{Names: []string{"iqn.2026-01.net.host:other"}} }},
	} {
		want, revoke := tc.want, tc.revoke
		b := newBench(t, Options{}, lunOf(t, 0))
		b.conf.Targets[0].Auth.Accounts = []Account{{"old", Secret("the old secret 1")}}
		b.apply()
		c := dial(t, b.addr())
		m := iscsi.NewInitiatorLogin(iscsi.InitiatorLoginConfig{InitiatorName: readerName, TargetName: testIQN, ITT: 1,
			CmdSN: c.cmdSN, Rand: rand.Reader, Want: iscsi.DefaultWant(),
			CHAP: &iscsi.CHAPCredentials{User: "old", Secret: []byte("the old secret 1")}})
		req, data := m.Start()
		var err error
		for first, done := true, false; err == nil && !done; first = false {
			c.send(&req, data)
			var r iscsi.LoginResponse
			text := c.must(&r)
			req, data, done, err = m.Step(&r, text)
			if first {
				revoke(&b.conf.Targets[0])
				b.apply()
			}
		}
		if loginStatus(err) != want {
			t.Errorf("the login ended with %v, want %v", err, want)
		}
	}
}
