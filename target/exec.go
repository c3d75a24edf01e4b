package target

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// exec is the state of a running command.
type exec struct {
	*task
	ctx    context.Context
	status scsi.Status // other than GOOD, with a nil error
	data   []byte
	dbuf   *block.Buf
	moved  uint64 // bytes that the CDB asks for, when more than data holds
	in     Incarnation
}

// handler implements one command of the table. A command without a handler is neither supported nor
// advertised.
type handler struct {
	// check validates the CDB before any data is requested. It may be nil.
	check func(*task) *scsi.Sense
	run   func(*exec) error
	// start starts the command on a device that reports completion asynchronously (task.Ended).
	start func(*exec, block.Starter)
	// memory marks a command that never touches the backend, so it runs on the reader and locks no
	// range. slow marks a command that is always handed off. whole locks all blocks.
	memory, slow, whole bool
	// flush marks a slow command that may run on the reader all the same; see flushesOnReader.
	flush bool
	// unlocked marks a command that locks its ranges itself.
	unlocked bool
	// noLUN marks a command that is handled even if the logical unit does not exist.
	noLUN bool
	// exact requires the expected transfer length to equal the CDB's, because a truncated write
	// would defeat the purpose of the command.
	exact bool
}

var errConflict = errors.New("reservation conflict")

// check runs a command's checks in the standard order. A nil result means that the data transfer
// may proceed.
func (t *task) check() *outcome {
	bad := func(s *scsi.Sense) *outcome { return &outcome{status: scsi.StatusCheckCondition, sense: s} }
	if t.bad == nil && t.h != nil {
		t.classify()
	}
	if t.lu == nil {
		if n, ok := t.wireLUN.Number(); ok && t.s.tgt.entry(scsi.LUN(n)) != nil { // mapped since the command arrived
			return &outcome{status: scsi.StatusBusy}
		}
		if t.bad != nil || t.h == nil || !t.h.noLUN {
			return bad(t.missingUnit())
		}
	}
	if t.bad != nil {
		switch {
		case errors.Is(t.bad, scsi.ErrServiceAction):
			return bad(invalidBit(scsi.ASCInvalidFieldCDB, 1, 4))
		case errors.Is(t.bad, scsi.ErrControl):
			return bad(invalidBit(scsi.ASCInvalidFieldCDB, t.cdb.Cmd.Len-1, 2))
		}
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidOpcode))
	}
	if t.h == nil {
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidOpcode))
	}
	cmd := t.cdb.Cmd
	if t.attr >= iscsi.AttrACA { // NormACA is 0: there is never an ACA to add to
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidMessage))
	}
	if t.lu != nil && !t.lu.supports(cmd) {
		if cmd.SA != scsi.NoSA {
			return bad(invalidBit(scsi.ASCInvalidFieldCDB, 1, 4))
		}
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidOpcode))
	}
	if t.lu != nil {
		switch cmd.Op {
		case scsi.OpInquiry, scsi.OpReportLuns, scsi.OpRequestSense:
		default:
			if code, ok := t.s.takeAttention(t.lu, cmd); ok {
				return bad(scsi.Check(scsi.UnitAttention, code))
			}
		}
		if t.lu.res.Conflicts(t.s.nexus, t.cdb.Conflict()) {
			// A port that is not active reports its access state first, because initiators take a
			// conflict to mean that the path works.
			if err := t.admitted(); errors.Is(err, ErrStandby) || errors.Is(err, ErrUnavailable) {
				return bad(senseOf(err, cmd.Effect))
			}
			return &outcome{status: scsi.StatusReservationConflict}
		}
		if s := t.mediumReady(cmd); s != nil {
			return bad(s)
		}
	}
	if t.h.check != nil {
		if s := t.h.check(t); s != nil {
			return bad(s)
		}
	}
	if t.lu != nil {
		if s := t.checkRange(); s != nil {
			return bad(s)
		}
		if cmd.Effect == scsi.EffectWrite && t.s.writeProtected(t.ent) || t.s.readOnly && affectsWriters(&t.cdb) {
			return bad(scsi.Check(scsi.DataProtect, scsi.ASCWriteProtected))
		}
		if t.cdb.TransferLength(t.lu.blockSize()) > maxTransfer && counted(cmd.Xfer) {
			id := scsi.FCount
			if cmd.Xfer == scsi.XferParam {
				id = scsi.FParamLen
			}
			return bad(scsi.InvalidField(&t.cdb, id))
		}
	}
	if t.h.exact && uint64(t.edtl) != t.transferLength() {
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCParamListLength))
	}
	// A write whose data phase has the wrong direction has no data and cannot be GOOD. A read with
	// the wrong direction transfers nothing, and the residual reports that.
	if t.edtl > 0 && t.cdb.Direction() == scsi.DirOut && !t.write {
		return bad(scsi.Check(scsi.IllegalRequest, scsi.ASCInvalidFieldCDB))
	}
	if (t.full || t.missing && t.followsHeld()) && t.mustWait() { // its data is not needed
		return bad(senseOf(ErrNotReady, cmd.Effect))
	}
	if t.full {
		return &outcome{status: scsi.StatusTaskSetFull}
	}
	// Request data only if the unit would accept it. run checks the gate again.
	if t.missing {
		err := t.admitted()
		if err != nil && !errors.Is(err, ErrUnsure) && !errors.Is(err, ErrReset) { // run handles these
			o := (&exec{task: t}).outcome(err)
			return &o
		}
	}
	return nil
}

// lunElsewhere returns the number of the command's LUN, and reports whether only other servers export it.
func (t *task) lunElsewhere() (int, bool) {
	n, ok := t.wireLUN.Number()
	return int(n), ok && slices.Contains(t.s.tgt.conf.Load().Elsewhere, scsi.LUN(n))
}

// missingUnit returns the sense data for a command whose LUN has no logical unit on this server.
func (t *task) missingUnit() *scsi.Sense {
	if _, ok := t.lunElsewhere(); ok {
		return scsi.Check(scsi.NotReady, scsi.ASCUnavailable)
	}
	return scsi.Check(scsi.IllegalRequest, scsi.ASCLUNotSupported)
}

// invalidBit returns sense data that points to the error in the CDB. A bit of -1 means the whole
// field that starts at that byte.
func invalidBit(code scsi.ASC, at int, bit int8) *scsi.Sense {
	return &scsi.Sense{Key: scsi.IllegalRequest, Code: code,
		Pointer: &scsi.FieldPointer{InCDB: true, Byte: uint16(at), Bit: bit}}
}

// counted reports whether a CDB field specifies the transfer length.
func counted(x scsi.Xfer) bool {
	return x == scsi.XferBlocks || x == scsi.XferTwice || x == scsi.XferByteCheck || x == scsi.XferParam
}

// progress returns the sense data for a SANITIZE or FORMAT UNIT in progress.
func (m *mediumState) progress(p int64) *scsi.Sense {
	return &scsi.Sense{Key: scsi.NotReady, Code: scsi.ASC(m.busy.Load()), HasProgress: true, Progress: uint16(p)}
}

// admitted checks whether the gate would let the command run now.
func (t *task) admitted() error {
	op, in := gateOp(t.cdb.Cmd), t.s.incarnation(t.lu)
	now := t.lu.gate.Now()
	err := t.lu.gate.Enter(in, op, now)
	if err == nil {
		err = t.lu.gate.Leave(in, op, now)
	}
	return err
}

// mediumReady checks the state of the medium.
func (t *task) mediumReady(cmd *scsi.Command) *scsi.Sense {
	m := &t.lu.medium
	if p := m.sanitizing.Load(); p >= 0 {
		switch cmd.Op {
		case scsi.OpInquiry, scsi.OpReportLuns, scsi.OpRequestSense, scsi.OpMaintenanceIn,
			scsi.OpLogSense, scsi.OpModeSense6, scsi.OpModeSense10, scsi.OpPersistentReserveIn, scsi.OpPersistentReserve,
			scsi.OpReserve6, scsi.OpReserve10, scsi.OpRelease6, scsi.OpRelease10:
		default:
			return m.progress(p)
		}
	}
	data := cmd.Effect == scsi.EffectRead || cmd.Effect == scsi.EffectWrite
	if m.sanitizeKO.Load() && data && cmd.Op != scsi.OpSanitize && cmd.Op != scsi.OpFormatUnit {
		return scsi.Check(scsi.MediumError, scsi.ASC(m.ko.Load()))
	}
	switch cmd.Effect {
	case scsi.EffectRead, scsi.EffectWrite, scsi.EffectFlush, scsi.EffectState:
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.ejected {
			return scsi.Check(scsi.NotReady, scsi.ASCMediumNotPresent)
		}
	}
	return nil
}

// checkRange compares LBA and length with the capacity, without wrapping.
func (t *task) checkRange() *scsi.Sense {
	cmd := t.cdb.Cmd
	if !cmd.Has(scsi.FLBA) || isReadCapacity(cmd) {
		return nil
	}
	lba, n, capacity := t.cdb.LBA(), uint64(0), t.lu.blocks()
	if cmd.Has(scsi.FCount) {
		n = t.cdb.Blocks()
	}
	if lba >= capacity || n > capacity-lba {
		return invalidBit(scsi.ASCLBAOutOfRange, int(cmd.Fields[0].Byte), -1)
	}
	return nil
}

// drop frees the command's read buffer.
func (x *exec) drop() {
	if x.dbuf != x.buf {
		x.dbuf.Free()
	}
	x.dbuf, x.data = nil, nil
}

// outcome converts a handler's result into a status and sense data.
func (x *exec) outcome(err error) outcome {
	if err == nil {
		return outcome{status: x.status, data: x.data, buf: x.dbuf, moved: x.moved}
	}
	x.drop()
	if errors.Is(err, errConflict) {
		return outcome{status: scsi.StatusReservationConflict}
	}
	return outcome{status: scsi.StatusCheckCondition, sense: senseOf(err, x.cdb.Cmd.Effect)}
}

// senseOf maps gate and device errors (block/device.go) to sense data.
func senseOf(err error, e scsi.Effect) *scsi.Sense {
	var s *scsi.Sense
	if errors.As(err, &s) {
		return s
	}
	code := func(k scsi.Key, a scsi.ASC) *scsi.Sense { return scsi.Check(k, a) }
	switch {
	case errors.Is(err, errAborted): // the command has been executed in part
		return code(scsi.AbortedCommand, scsi.ASCNone)
	case errors.Is(err, ErrNotReady), errors.Is(err, ErrUnsure):
		return code(scsi.NotReady, scsi.ASCTransition)
	case errors.Is(err, ErrStandby):
		return code(scsi.NotReady, scsi.ASCStandby)
	case errors.Is(err, ErrUnavailable), errors.Is(err, block.ErrClosed), errors.Is(err, block.ErrUnreachable):
		return code(scsi.NotReady, scsi.ASCUnavailable)
	case errors.Is(err, block.ErrNoSpace):
		return code(scsi.DataProtect, scsi.ASCSpaceAllocationFailed)
	case errors.Is(err, block.ErrReadOnly):
		return code(scsi.DataProtect, scsi.ASCWriteProtected)
	case errors.Is(err, block.ErrOutOfRange), errors.Is(err, block.ErrMisaligned):
		return code(scsi.IllegalRequest, scsi.ASCLBAOutOfRange)
	case errors.Is(err, block.ErrMedium):
		if e == scsi.EffectWrite || e == scsi.EffectFlush {
			return code(scsi.MediumError, scsi.ASCWriteError)
		}
		return code(scsi.MediumError, scsi.ASCReadError)
	}
	return code(scsi.HardwareError, scsi.ASCInternalFailure)
}

// reply sets the data-in, truncated to the allocation length.
func (x *exec) reply(b []byte) {
	if x.cdb.Cmd.Xfer == scsi.XferAlloc {
		if n := x.cdb.Get(scsi.FAlloc); uint64(len(b)) > n {
			b = b[:n]
		}
	}
	x.data = b
}

// params returns the parameter list of a data-out command. An incomplete list yields sense
// 05/1A/00.
func (x *exec) params() ([]byte, error) {
	n := x.cdb.TransferLength(x.lu.blockSize())
	if n == 0 {
		return nil, nil
	}
	if uint64(x.want) < n || x.buf == nil {
		return nil, scsi.Check(scsi.IllegalRequest, scsi.ASCParamListLength)
	}
	return x.buf.B[:n], nil
}

// written returns the whole blocks of a write's data-out. An expected length below the CDB's
// truncates the write, and the residual reports that (RFC 7143 11.4.5).
func (x *exec) written() []byte {
	if x.buf == nil {
		return nil
	}
	bs := x.lu.blockSize()
	return x.buf.B[:x.want/bs*bs]
}

func (x *exec) offset() int64 { return int64(x.cdb.LBA()) * int64(x.lu.blockSize()) }

// flags returns the flags of a write. FUA is set if requested or if the write cache is off.
func (x *exec) flags() (f block.Flags) {
	if x.cdb.Is(scsi.FFUA) || !x.lu.mode.writeCache() {
		f |= block.FUA
	}
	return f
}

func (x *exec) fail(op string, err error) error {
	return fmt.Errorf("%s lun %d: %s: %w", x.s.tgt.iqn, x.ent.num, op, err)
}
