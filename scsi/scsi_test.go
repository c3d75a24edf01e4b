package scsi

import (
	"bytes"
	"encoding/hex"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

// TestTable checks the invariants of every row in the command table.
func TestTable(t *testing.T) {
	seen := map[[2]int]bool{}
	last := -1
	for _, c := range Commands {
		k := [2]int{int(c.Op), c.SA}
		if seen[k] {
			t.Errorf("%s: two rows", c.Name)
		}
		seen[k] = true
		order := int(c.Op)<<6 + c.SA + 1
		if order <= last {
			t.Errorf("%s: the table is not in order", c.Name)
		}
		last = order
		// SPC-4 4.2.5.1: the group code gives the length.
		want := map[uint8]int{0: 6, 1: 10, 2: 10, 4: 16, 5: 12}[uint8(c.Op)>>5]
		if c.Len != want {
			t.Errorf("%s: cdb of %d bytes, group code says %d", c.Name, c.Len, want)
		}
		used := make([]byte, c.Len)
		used[0], used[c.Len-1] = 0xFF, 0xFF
		if c.SA != NoSA {
			used[1] = 0x1F
		}
		for _, f := range c.Fields {
			m := make([]byte, c.Len)
			f.put(m, f.mask())
			for i := range m {
				if m[i]&used[i] != 0 {
					t.Errorf("%s: field %s overlaps at byte %d", c.Name, f.ID, i)
				}
				used[i] |= m[i]
			}
		}
		if (c.Dir == DirNone) != (c.Xfer == XferNone) {
			t.Errorf("%s: direction %s, rule %d", c.Name, c.Dir, c.Xfer)
		}
		if c.Dir == DirOut && c.Effect == EffectNone {
			t.Errorf("%s: takes data and does nothing", c.Name)
		}
		// A command that changes the medium must conflict with every reservation type. tgtd has a
		// gap here.
		if (c.Effect == EffectWrite || c.Effect == EffectFlush) && c.Conflict != ConflictWrite {
			t.Errorf("%s: changes the medium, conflict class %d", c.Name, c.Conflict)
		}
		if c.Effect == EffectRead && c.Conflict != ConflictRead {
			t.Errorf("%s: reads the medium, conflict class %d", c.Name, c.Conflict)
		}
		for _, need := range map[Xfer][]FieldID{XferAlloc: {FAlloc}, XferParam: {FParamLen}, XferBlocks: {FCount, FLBA},
			XferTwice: {FCount, FLBA}, XferOneBlock: {FCount, FLBA}, XferByteCheck: {FByteCheck, FCount}}[c.Xfer] {
			if !c.Has(need) {
				t.Errorf("%s: no field %s", c.Name, need)
			}
		}
	}
}

// TestBuildDecode checks that Decode reads what Build creates, for every row and random values.
func TestBuildDecode(t *testing.T) {
	t.Parallel()
	for _, cmd := range Commands {
		rapid.Check(t, func(t *rapid.T) {
			var args []Arg
			for _, f := range cmd.Fields {
				args = append(args, Arg{f.ID, rapid.Uint64Range(0, f.mask()).Draw(t, f.ID.String())})
			}
			c, err := Build(cmd.Op, cmd.SA, args...)
			if err != nil {
				t.Fatal(err)
			}
			d, err := Decode(append(c.Bytes(), make([]byte, 16-cmd.Len)...))
			if err != nil {
				t.Fatal(err)
			}
			if d.Cmd != cmd {
				t.Fatalf("decoded as %s", d.Cmd)
			}
			for _, a := range args {
				if d.Get(a.ID) != a.Value {
					t.Fatalf("%s = %x, want %x", a.ID, d.Get(a.ID), a.Value)
				}
			}
			usage := cmd.Usage()
			for i, b := range d.Bytes() {
				if i > 0 && b&^usage[i] != 0 {
					t.Fatalf("byte %d = %02x uses bits outside the usage map %02x", i, b, usage[i])
				}
			}
		})
	}
}

// TestGoldenCDB compares with CDBs written down from the standards by hand.
func TestGoldenCDB(t *testing.T) {
	for _, x := range []struct {
		c    CDB
		want string
	}{
		{TestUnitReady(), "000000000000"},
		{InquiryCDB(0x124), "120000012400"},
		{InquiryVPD(0x83, 255), "12018300ff00"},
		{Read(0x0102030405060708, 0x0A0B0C0D), "880001020304050607080a0b0c0d0000"},
		{Write(8, 16, true), "8a080000000000000008000000100000"},
		{SynchronizeCache(0, 0), "91000000000000000000000000000000"},
		{ReadCapacity16CDB(32), "9e100000000000000000000000200000"},
		{GetLBAStatus(9, 24), "9e120000000000000009000000180000"},
		{UnmapCDB(24), "42000000000000001800"},
		{WriteSame(1, 2, true, false), "93080000000000000001000000020000"},
		{WriteSame(1, 2, true, true), "93090000000000000001000000020000"},
		{CompareAndWrite(5, 2), "89000000000000000005000000020000"},
		{ReportLunsCDB(2, 4096), "a00002000000000010000000"},
		{ModeSense10(0x0A, 1, 256), "5a000a01000000010000"},
		{RequestSenseCDB(252), "03000000fc00"},
		{ReportTPG(true, 512), "a32a00000000000002000000"},
		{must(PersistentReserveOut(SAPreempt, PRWriteExclusiveRegOnly, 24)), "5f040500000000001800"},
		{must(PersistentReserveIn(SAReadFullStatus, 0x2000)), "5e030000000000200000"},
		{must(Build(OpRead6, NoSA, Arg{FLBA, 0x1F0203}, Arg{FCount, 4})), "081f02030400"},
		{must(Build(OpWriteAtomic16, NoSA, Arg{FLBA, 1}, Arg{FBoundary, 2}, Arg{FCount, 3})), "9c000000000000000001000200030000"},
		{must(Build(OpStartStopUnit, NoSA, Arg{FLoEj, 1}, Arg{FStart, 1})), "1b0000000300"},
	} {
		if got := hex.EncodeToString(x.c.Bytes()); got != x.want {
			t.Errorf("%s: %s, want %s", x.c.Cmd, got, x.want)
		}
	}
}

func TestTransferLength(t *testing.T) {
	dec := func(s string) CDB {
		b, _ := hex.DecodeString(s)
		c, err := Decode(b)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for _, x := range []struct {
		cdb string
		n   uint64
		dir Direction
	}{
		{"080000000000", 256 * 512, DirIn}, // READ (6), 0 is 256
		{"0a0000000100", 512, DirOut},
		{"28000000000000000000", 0, DirIn},
		{"880000000000000000000000ffff0000", 0xFFFF * 512, DirIn},
		{"89000000000000000000000000020000", 2048, DirOut},
		{"2f020000000000000100", 512, DirOut},            // VERIFY BYTCHK=01
		{"2f060000000000000300", 512, DirOut},            // BYTCHK=11: one block
		{"2f000000000000000300", 0, DirNone},             // BYTCHK=00
		{"93010000000000000000000000040000", 0, DirNone}, // NDOB
		{"93000000000000000000000000040000", 512, DirOut},
	} {
		c := dec(x.cdb)
		if c.TransferLength(512) != x.n || c.Direction() != x.dir {
			t.Errorf("%s %s: %d %s, want %d %s", c.Cmd, x.cdb, c.TransferLength(512), c.Direction(), x.n, x.dir)
		}
	}
	c := Read(0, 0xFFFFFFFF)
	if c.TransferLength(4096) != 0xFFFFFFFF*4096 {
		t.Error("32-bit block count wrapped")
	}
}

func TestDecodeErrors(t *testing.T) {
	for _, x := range []struct {
		b    []byte
		want error
	}{
		{nil, ErrShortCDB},
		{[]byte{0xFF}, ErrOpcode},
		{[]byte{0x53, 0, 0, 0, 0, 0, 0, 0, 0, 0}, ErrOpcode},
		{[]byte{0x5E}, ErrShortCDB},
		{[]byte{0x5E, 4, 0, 0, 0, 0, 0, 0, 0, 0}, ErrServiceAction},
		{[]byte{0x28, 0, 0}, ErrShortCDB},
		{[]byte{0, 0, 0, 0, 0, 4}, ErrControl},
		{[]byte{0, 0, 0, 0, 0, 1}, ErrControl},
	} {
		if _, err := Decode(x.b); !errors.Is(err, x.want) {
			t.Errorf("% x: %v, want %v", x.b, err, x.want)
		}
	}
	if _, err := Build(OpRead10, NoSA, Arg{FPMI, 1}); !errors.Is(err, ErrNoField) {
		t.Error(err)
	}
	if _, err := Build(OpRead10, NoSA, Arg{FCount, 0x10000}); !errors.Is(err, ErrFieldRange) {
		t.Error(err)
	}
}

func TestConflictByField(t *testing.T) {
	c, _ := Build(OpPreventAllow, NoSA, Arg{FPrevent, 1})
	if c.Conflict() != ConflictWrite {
		t.Error("PREVENT=1")
	}
	c, _ = Build(OpPreventAllow, NoSA)
	if c.Conflict() != ConflictNever {
		t.Error("PREVENT=0")
	}
	c, _ = Build(OpStartStopUnit, NoSA, Arg{FStart, 1})
	if c.Conflict() != ConflictLegacy {
		t.Error("START=1")
	}
	c, _ = Build(OpStartStopUnit, NoSA)
	if c.Conflict() != ConflictWrite {
		t.Error("START=0")
	}
}

func TestSense(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		s                 *Sense
		fixed, descriptor string
	}{
		{Check(IllegalRequest, ASCLBAOutOfRange), "70000500000000 0a 00000000 2100 00 000000", "72052100000000 00"},
		{&Sense{Key: IllegalRequest, Code: ASCInvalidFieldCDB, Pointer: &FieldPointer{true, 1, 7}},
			"70000500000000 0a 00000000 2400 00 cf0001", "72052400000000 08 02060000cf000100"},
		{&Sense{Key: Miscompare, Code: ASCMiscompare, HasInfo: true, Info: 0x1234},
			"f0000e00001234 0a 00000000 1d00 00 000000", "720e1d00000000 0c 000a8000 0000000000001234"},
		{&Sense{Key: NotReady, Code: ASCSanitizeInProgress, HasProgress: true, Progress: 0x8000},
			"70000200000000 0a 00000000 041b 00 808000", "7202041b000000 08 0206000080800000"},
	} {
		want := strings.ReplaceAll(x.fixed, " ", "")
		if got := hex.EncodeToString(x.s.Fixed()); got != want {
			t.Errorf("%v fixed:\n%s\n%s", x.s, got, want)
		}
		want = strings.ReplaceAll(x.descriptor, " ", "")
		if got := hex.EncodeToString(x.s.Descriptor()); got != want {
			t.Errorf("%v descriptor:\n%s\n%s", x.s, got, want)
		}
		for _, d := range []bool{false, true} {
			got, err := ParseSense(x.s.Bytes(d))
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(x.s, got); diff != "" {
				t.Errorf("descriptor=%v: %s", d, diff)
			}
		}
	}
	big := &Sense{Key: MediumError, Code: ASCReadError, HasInfo: true, Info: 1 << 40}
	if got, _ := ParseSense(big.Fixed()); got.HasInfo {
		t.Error("fixed format claims a 41-bit INFORMATION")
	}
	if got, _ := ParseSense(big.Descriptor()); got.Info != 1<<40 {
		t.Error("descriptor format lost INFORMATION")
	}
	if !strings.Contains(big.Error(), "UNRECOVERED READ ERROR (03/11/00)") {
		t.Error(big.Error())
	}
}

func TestInquiryRoundTrip(t *testing.T) {
	q := &Inquiry{Version: 6, TPGS: 1, CmdQue: true, MultiPort: true, Vendor: "BLKHOUSE", Product: "a1b2c3d4 data",
		Revision: "0001", Versions: []uint16{VersionSAM5, VersionISCSI, VersionSPC4, VersionSBC3}}
	b := q.Bytes()
	if len(b) != 96 || b[4] != 91 || b[3]&0xF != 2 {
		t.Errorf("% x", b[:8])
	}
	got, err := ParseInquiry(b)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(q, got); d != "" {
		t.Error(d)
	}
	if _, err := ParseInquiry(b[:35]); !errors.Is(err, ErrParse) {
		t.Error(err)
	}
}

func TestVPDRoundTrip(t *testing.T) {
	if got := hex.EncodeToString(SupportedVPD(0xB0, 0x80, 0x83)); got != "000000040080"+"83b0" {
		t.Error(got)
	}
	uuid := [16]byte{0xde, 0xad, 0xbe, 0xef, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}
	naa := NAA6(uuid)
	if naa[0]>>4 != 6 || naa[0]&0xF != 0 || naa[1] != 0x24 || naa[2] != 0x24 || naa[3]>>4 != 0xB {
		t.Errorf("% x", naa)
	}
	for i := range 16 { // every byte of the UUID affects the result
		u := uuid
		u[i] ^= 0xFF
		if NAA6(u) == naa {
			t.Errorf("byte %d does not count", i)
		}
	}
	ds := []Designator{
		DesignatorNAAValue(naa[:]), DesignatorUUIDValue(uuid), DesignatorT10Value("BLKHOUSE", "x"),
		DesignatorPortValue(0x102), DesignatorTPGValue(7), DesignatorName(AssocTarget, "iqn.2026-01.x:y"),
	}
	page := DeviceID(ds...)
	got, err := ParseDeviceID(page)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(ds, got); d != "" {
		t.Error(d)
	}
	if hex.EncodeToString(DesignatorPortValue(0x102).Append(nil)) != "5194000400000102" {
		t.Errorf("% x", DesignatorPortValue(0x102).Append(nil))
	}
	if _, err := ParseDeviceID(page[:len(page)-1]); !errors.Is(err, ErrParse) {
		t.Error("cut designator accepted")
	}
	l := &BlockLimits{WSNZ: true, MaxCompareAndWrite: 255, OptimalGranularity: 8, MaxTransfer: 8192,
		OptimalTransfer: 2048, MaxUnmapBlocks: 1 << 20, MaxUnmapDescriptors: 256, UnmapGranularity: 8,
		UnmapAlignment: 3, UnmapAlignmentValid: true, MaxWriteSame: 1 << 33, MaxAtomic: 5, AtomicAlignment: 6,
		AtomicGranularity: 7, MaxAtomicBoundary: 8, MaxAtomicBoundarySz: 9, MaxPrefetch: 10}
	if gl, err := ParseBlockLimits(l.Bytes()); err != nil || *gl != *l || len(l.Bytes()) != 64 {
		t.Error(gl, err)
	}
	e := &Extended{Simple: true, Ordered: true, HeadOfQueue: true, VolatileCache: true, NotifyLUReset: true, ExtendedSelfTest: 3}
	if ge, err := ParseExtended(e.Bytes()); err != nil || *ge != *e || len(e.Bytes()) != 64 {
		t.Error(ge, err)
	}
	d := &BlockDevice{RotationRate: 1, FormFactor: 2, FUAB: true, VBULS: true, WABEREQ: 1, WACEREQ: 3}
	if gd, err := ParseBlockDevice(d.Bytes()); err != nil || *gd != *d {
		t.Error(gd, err)
	}
	p := &Provisioning{LBPU: true, LBPWS: true, LBPWS10: true, LBPRZ: true, ANCSup: true, Type: 2, ThresholdExponent: 9}
	if gp, err := ParseProvisioning(p.Bytes()); err != nil || *gp != *p || hex.EncodeToString(p.Bytes()) != "00b2000409e60200" {
		t.Errorf("%v %v %x", gp, err, p.Bytes())
	}
}

func TestLUN(t *testing.T) {
	for l := range MaxLUN + 1 {
		got, err := ParseLUN(l.Wire())
		if err != nil || got != l {
			t.Fatalf("%d: %d %v", l, got, err)
		}
	}
	if w := LUN(5).Wire(); w != [8]byte{0, 5} {
		t.Error(w)
	}
	if w := LUN(256).Wire(); w != [8]byte{0x41, 0} {
		t.Error(w)
	}
	if l, err := ParseLUN([8]byte{0x40, 5}); err != nil || l != 5 {
		t.Error("flat space addressing of a small LUN", l, err)
	}
	for _, bad := range [][8]byte{{1, 0}, {0x80}, {0xC1, 1}, {0, 0, 1}, {0, 1, 0, 0, 0, 0, 0, 1}} {
		if _, err := ParseLUN(bad); !errors.Is(err, ErrParse) {
			t.Errorf("% x: %v", bad, err)
		}
	}
	b := ReportLuns([]LUN{0, 7, 300})
	luns, total, err := ParseReportLuns(b)
	if err != nil || total != 32 || !cmp.Equal(luns, []LUN{0, 7, 300}) {
		t.Error(luns, total, err)
	}
	luns, total, err = ParseReportLuns(b[:16])
	if err != nil || total != 32 || len(luns) != 1 {
		t.Error(luns, total, err)
	}
}

func TestCapacity(t *testing.T) {
	c := &Capacity{LastLBA: 1 << 33, BlockSize: 4096, PhysExponent: 3, LowestAligned: 5, Thin: true, ThinReadsZeros: true}
	got, err := ParseCapacity16(c.Bytes16())
	if err != nil || *got != *c {
		t.Error(got, err)
	}
	got, err = ParseCapacity10(c.Bytes10())
	if err != nil || got.LastLBA != 0xFFFFFFFF || got.BlockSize != 4096 {
		t.Error(got, err)
	}
}

func TestMode(t *testing.T) {
	m := &ModeData{WriteProtect: true, DPOFUA: true, HasBlock: true, Blocks: 1000, BlockSize: 512,
		Pages: []ModePage{{Page: ModeCaching, Body: []byte{4, 0}},
			{Page: ModeControl, Subpage: 1, Body: bytes.Repeat([]byte{1}, 28)}}}
	b, err := m.Bytes6()
	if err != nil {
		t.Fatal(err)
	}
	if int(b[0]) != len(b)-1 {
		t.Error("mode data length")
	}
	got, at, err := ParseMode(b, false)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(m, got); d != "" || at[0] != 12 || at[1] != 16 {
		t.Error(d, at)
	}
	m.LongLBA, m.Blocks = true, 1<<40
	b = m.Bytes10()
	got, _, err = ParseMode(b, true)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(m, got); d != "" {
		t.Error(d)
	}
	for cut := range len(b) - 1 {
		if cut == 24 || cut == 28 { // ends between pages
			continue
		}
		var me *ModeError
		if _, _, err := ParseMode(b[:cut], true); !errors.As(err, &me) || !me.Short || !errors.Is(err, ErrParse) {
			t.Errorf("cut at %d: %v", cut, err)
		}
	}
	b[6], b[7] = 0, 7
	var me *ModeError
	if _, _, err := ParseMode(b, true); !errors.As(err, &me) || me.Short || me.Byte != 6 {
		t.Error(err)
	}
	m.Pages = []ModePage{{Page: 1, Body: make([]byte, 255)}}
	if _, err := m.Bytes6(); err == nil {
		t.Error("an overlong list fits the 6-byte header")
	}
}

func TestProvisioning(t *testing.T) {
	rs := []UnmapRange{{1, 2}, {1 << 40, 0xFFFFFFFF}}
	got, s := ParseUnmap(UnmapList(rs))
	if s != nil || !cmp.Equal(got, rs) {
		t.Error(got, s)
	}
	for _, x := range []struct {
		b    []byte
		want ASC
	}{
		{make([]byte, 7), ASCParamListLength},
		{[]byte{0, 22, 0, 15, 0, 0, 0, 0}, ASCInvalidFieldParam},
		{[]byte{0, 22, 0, 16, 0, 0, 0, 0}, ASCParamListLength},
		{[]byte{0xFF, 0xFF, 0xFF, 0xF0, 0, 0, 0, 0}, ASCParamListLength},
	} {
		if _, s := ParseUnmap(x.b); s == nil || s.Code != x.want {
			t.Errorf("% x: %v", x.b, s)
		}
	}
	if rs, s := ParseUnmap(nil); rs != nil || s != nil {
		t.Error("empty list")
	}
	ds := []LBAStatus{{9, 7, LBADeallocated}, {16, 100, LBAMapped}}
	gd, err := ParseLBAStatus(LBAStatusList(ds))
	if err != nil || !cmp.Equal(gd, ds) {
		t.Error(gd, err)
	}
	gs := []PortGroup{{true, AccessOptimized, 1, 2, []uint16{1, 2}}, {false, AccessStandby, 2, 2, []uint16{3}}}
	for _, ext := range []bool{false, true} {
		got, tr, err := ParsePortGroups(PortGroups(gs, ext, 9), ext)
		if err != nil || !cmp.Equal(got, gs) || (tr == 9) != ext {
			t.Error(got, tr, err)
		}
	}
}

func TestReportOpcodes(t *testing.T) {
	cmds := []*Command{Find(OpRead10, NoSA), Find(OpMaintenanceIn, SAReportTPG)}
	if got := hex.EncodeToString(SupportedOpcodes(cmds, false)); got != "00000010"+"280000000000000a"+"a300000a0001000c" {
		t.Error(got)
	}
	b := SupportedOpcodes(cmds, true)
	if len(b) != 4+2*20 || b[9]&2 == 0 || b[12+1] != 0x0A {
		t.Errorf("% x", b)
	}
	if got := hex.EncodeToString(OneOpcode(cmds[0], false)); got != "0003000a"+"28f8ffffffff1fffff00" {
		t.Error(got)
	}
	if got := hex.EncodeToString(OneOpcode(cmds[1], false)); got != "0003000c"+"a3ea00000000ffffffff0000" {
		t.Error(got)
	}
	if got := hex.EncodeToString(OneOpcode(nil, true)); got != "00010000" {
		t.Error(got)
	}
	if b := OneOpcode(cmds[0], true); b[1]&0x80 == 0 || len(b) != 4+10+12 {
		t.Errorf("% x", b)
	}
}

func TestReservationData(t *testing.T) {
	id := TransportID{Name: "iqn.2026-01.x:host", ISID: [6]byte{0, 2, 0x3d, 0, 0, 1}, HasISID: true}
	if id.String() != "iqn.2026-01.x:host,i,0x00023d000001" {
		t.Error(id)
	}
	for _, x := range []TransportID{id, {Name: "iqn.a"}} {
		b := x.Append(nil)
		got, n, err := ParseTransportID(b)
		if err != nil || got != x || n != len(b) || n%4 != 0 {
			t.Error(got, n, err)
		}
	}
	g, keys, err := ParseReadKeys(PRReadKeys(7, []uint64{1, 2}))
	if err != nil || g != 7 || !cmp.Equal(keys, []uint64{1, 2}) {
		t.Error(g, keys, err)
	}
	for _, typ := range append([]PRType{0}, PRTypes...) {
		g, k, ty, err := ParseReadReservation(PRReadReservation(3, 9, typ))
		if err != nil || g != 3 || ty != typ || (typ != 0 && k != 9) {
			t.Error(g, k, ty, err)
		}
	}
	c := &PRCapabilities{SpecifyInitiator: true, AllTargetPorts: true, PersistThroughPower: true, TypeMask: PRTypeMask,
		PersistNowActive: true, CompatibleReserve: true, AllowCommands: 2, ReplaceLostSupported: true}
	if got, err := ParsePRCapabilities(c.Bytes()); err != nil || *got != *c {
		t.Error(got, err)
	}
	fs := []PRFullStatus{{Key: 1, AllPorts: true, Holder: true, Type: 5, ID: id},
		{Key: 2, Port: 3, ID: TransportID{Name: "iqn.b"}}}
	if g, got, err := ParseReadFullStatus(PRReadFullStatus(4, fs)); err != nil || g != 4 || !cmp.Equal(got, fs) {
		t.Error(got, err)
	}
	for sa, p := range map[int]*PROut{
		SARegister: {Key: 1, NewKey: 2, SpecIPT: true, AllTGPT: true, APTPL: true,
			IDs: []TransportID{id, {Name: "iqn.b"}}},
		SAReserve:         {Key: 1},
		SARegisterAndMove: {Key: 1, NewKey: 2, APTPL: true, Unregister: true, Port: 5, IDs: []TransportID{id}},
	} {
		b := p.Bytes(sa)
		got, s := ParsePROut(sa, b)
		if s != nil || !cmp.Equal(got, p) {
			t.Error(sa, got, s)
		}
		for _, bad := range [][]byte{b[:23], append(bytes.Clone(b), 0), b[:len(b)-1]} {
			if _, s := ParsePROut(sa, bad); s == nil || s.Code != ASCParamListLength {
				t.Errorf("%d, %d bytes: %v", sa, len(bad), s)
			}
		}
	}
	if _, s := ParsePROut(SAReserve, (&PROut{SpecIPT: true}).Bytes(SARegister)); s == nil {
		t.Error("SPEC_I_PT outside REGISTER accepted")
	}
}

func TestCopyList(t *testing.T) {
	lim := CopyLimits{CSCDs: 2, Segments: 3, DescriptorBytes: 2*cscdLen + 3*segmentLen, SegmentBytes: 1 << 20,
		Concurrent: 4, Granularity: 9}
	c := CSCD{Type: CSCDIdentification, ID: Designator{Type: DesignatorNAA, CodeSet: CodeBinary,
		Value: bytes.Repeat([]byte{0x61}, 16)}, BlockSize: 512}
	g := CopySegment{Type: SegmentBlockBlock, DestCount: true, Source: 0, Dest: 1, Blocks: 7, SrcLBA: 1 << 40, DestLBA: 9}
	l := &CopyList{ID: 5, IDUsage: 2, CSCDs: []CSCD{c, c}, Segments: []CopySegment{g, g, g}}
	got, s := ParseCopyList(l.Bytes(), lim)
	if s != nil || !cmp.Equal(got, l) {
		t.Error(s, cmp.Diff(l, got))
	}
	for cut := 1; cut < len(l.Bytes()); cut++ {
		if _, s := ParseCopyList(l.Bytes()[:cut], lim); s == nil || s.Code != ASCParamListLength {
			t.Errorf("cut at %d: %v", cut, s)
		}
	}
	lim.DescriptorBytes = 4096
	fc := c
	fc.Type = 0xE0
	st := g
	st.Type = 3
	for _, x := range []struct {
		l    CopyList
		want ASC
	}{
		{CopyList{CSCDs: []CSCD{c, c, c}}, ASCTooManyTargetDesc},
		{CopyList{CSCDs: []CSCD{c}, Segments: []CopySegment{g, g, g, g}}, ASCTooManySegmentDesc},
		{CopyList{CSCDs: []CSCD{fc}}, ASCUnsupportedTargetDesc},
		{CopyList{CSCDs: []CSCD{c}, Segments: []CopySegment{st}}, ASCUnsupportedSegmentDesc},
	} {
		if _, s := ParseCopyList(x.l.Bytes(), lim); s == nil || s.Code != x.want {
			t.Errorf("%v, want %v", s, x.want)
		}
	}
	if got, s := ParseCopyList(nil, lim); s != nil || len(got.Segments) != 0 {
		t.Error("an empty list returned no error", s)
	}
	cs := &CopyStatus{CopyDone, 3, 1 << 20}
	if got, err := ParseCopyStatus(cs.Bytes12()); err != nil || *got != *cs {
		t.Error(got, err)
	}
	if b := lim.OperatingParameters(); len(b) != 46 || b[3] != 42 || b[43] != 2 || b[9] != 2 || b[11] != 3 {
		t.Errorf("% x", b)
	}
	if b := lim.ThirdPartyPage(); b[1] != 0x8F || int(b[3]) != len(b)-4 || len(b)%4 != 0 {
		t.Errorf("% x", b)
	}
}

func FuzzDecode(f *testing.F) {
	for _, c := range Commands {
		f.Add(c.Usage())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Decode(b)
		if err != nil {
			if !errors.Is(err, ErrOpcode) && !errors.Is(err, ErrServiceAction) && !errors.Is(err, ErrShortCDB) &&
				!errors.Is(err, ErrControl) {
				t.Fatalf("unclassified: %v", err)
			}
			return
		}
		var args []Arg
		for _, fl := range c.Cmd.Fields {
			args = append(args, Arg{fl.ID, c.Get(fl.ID)})
		}
		again, err := Build(c.Cmd.Op, c.Cmd.SA, args...)
		if err != nil {
			t.Fatal(err)
		}
		u := c.Cmd.Usage()
		for i := 1; i < c.Cmd.Len-1; i++ {
			if again.Raw[i] != c.Raw[i]&u[i] && !(i == 1 && c.Cmd.SA != NoSA) {
				t.Fatalf("%s byte %d: % x, % x", c.Cmd, i, again.Bytes(), c.Bytes())
			}
		}
		_, _, _ = c.TransferLength(512), c.Direction(), c.Conflict()
	})
}

func FuzzParameterData(f *testing.F) {
	f.Add([]byte{0x70, 0, 5, 0, 0, 0, 0, 10})
	f.Add((&PROut{SpecIPT: true, IDs: []TransportID{{Name: "iqn.a"}}}).Bytes(SARegister))
	f.Add(UnmapList([]UnmapRange{{1, 2}}))
	f.Add(DeviceID(DesignatorPortValue(1)))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := ParseSense(b); err == nil {
			if again, err := ParseSense(s.Descriptor()); err != nil || again.Key != s.Key || again.Code != s.Code {
				t.Fatal(again, err)
			}
		}
		_, _ = ParseInquiry(b)
		_, _ = ParseDeviceID(b)
		_, _ = ParseBlockLimits(b)
		_, _ = ParseExtended(b)
		_, _ = ParseBlockDevice(b)
		_, _ = ParseProvisioning(b)
		_, _, _ = ParseReportLuns(b)
		_, _ = ParseCapacity10(b)
		_, _ = ParseCapacity16(b)
		_, _, _ = ParseMode(b, false)
		_, _, _ = ParseMode(b, true)
		_, _ = ParseUnmap(b)
		_, _ = ParseLBAStatus(b)
		_, _, _ = ParsePortGroups(b, true)
		_, _, _ = ParsePortGroups(b, false)
		_, _, _ = ParseReadKeys(b)
		_, _, _, _ = ParseReadReservation(b)
		_, _ = ParsePRCapabilities(b)
		_, _, _ = ParseReadFullStatus(b)
		_, _ = ParseCopyList(b, CopyLimits{CSCDs: 4, Segments: 4, DescriptorBytes: 4096})
		_, _ = ParseCopyStatus(b)
		for sa := range 9 {
			_, _ = ParsePROut(sa, b)
		}
		if id, n, err := ParseTransportID(b); err == nil {
			if again, _, err := ParseTransportID(id.Append(nil)); err != nil ||
				!strings.EqualFold(again.String(), id.String()) || n > len(b) {
				t.Fatal(id, again, err)
			}
		}
	})
}
