package nbd

import (
	"encoding/binary"
	"fmt"
	"io"
	"unicode/utf8"
)

const (
	maxName = 4096 // maximum string length in bytes (NBD protocol, "Values")
	// maxOption is the maximum length of an option's data, enough for two names and a few queries.
	maxOption = 4 * maxName
)

// negotiate handles the option phase and reports whether the transmission phase begins.
func (p *peer) negotiate() (bool, error) {
	hello := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, magicServer), magicOption)
	if _, err := p.c.Write(binary.BigEndian.AppendUint16(hello, flagFixedNewstyle|flagNoZeroes)); err != nil {
		return false, err
	}
	var b [16]byte
	if !p.setReadTimeout(optionTime) {
		return false, nil
	}
	if err := p.full(b[:4]); err != nil {
		return false, err
	}
	flags := binary.BigEndian.Uint32(b[:])
	if flags&^(flagFixedNewstyle|flagNoZeroes) != 0 {
		return false, clientError("unknown client flags %#x", flags)
	}
	p.noZeroes = flags&flagNoZeroes != 0

	for p.setReadTimeout(optionTime) {
		if err := p.full(b[:]); err != nil {
			return false, err
		}
		if m := binary.BigEndian.Uint64(b[:]); m != magicOption {
			return false, clientError("invalid option magic %016x", m)
		}
		opt, n := binary.BigEndian.Uint32(b[8:]), binary.BigEndian.Uint32(b[12:])
		if n > maxOption {
			if _, err := io.CopyN(io.Discard, p.r, int64(n)); err != nil {
				return false, err
			}
			if opt == optExportName {
				return false, clientError("export name of %d bytes is too long", n)
			}
			if err := p.send((&replies{opt: opt}).fail(repErrTooBig, "option data of %d bytes is too long",
				n)); err != nil {
				return false, err
			}
			continue
		}
		data := make([]byte, n)
		if err := p.full(data); err != nil {
			return false, err
		}
		if opt == optExportName {
			return p.exportName(string(data))
		}
		r := p.option(opt, data)
		if err := p.send(r); err != nil || r.end {
			return r.begin, err
		}
	}
	return false, nil
}

// replies collects the replies to one option.
type replies struct {
	opt   uint32
	b     []byte
	end   bool // the handshake ends
	begin bool // the transmission phase begins
}

func (r *replies) add(typ uint32, data []byte) *replies {
	r.b = binary.BigEndian.AppendUint64(r.b, magicOptReply)
	r.b = binary.BigEndian.AppendUint32(r.b, r.opt)
	r.b = binary.BigEndian.AppendUint32(r.b, typ)
	r.b = binary.BigEndian.AppendUint32(r.b, uint32(len(data)))
	r.b = append(r.b, data...)
	return r
}

func (r *replies) fail(typ uint32, format string, a ...any) *replies {
	return r.add(typ, fmt.Appendf(nil, format, a...))
}

func (p *peer) send(r *replies) error {
	_, err := p.c.Write(r.b)
	return err
}

func (p *peer) option(opt uint32, data []byte) *replies {
	r := &replies{opt: opt}
	switch opt {
	case optAbort:
		r.end = true
		return r.add(repAck, nil)
	case optList, optStructuredReply:
		if len(data) > 0 {
			return r.fail(repErrInvalid, "this option does not take data")
		}
		if opt == optList {
			r.add(repServer, named(p.s.o.Name))
		} else {
			p.structured = true
		}
		return r.add(repAck, nil)
	case optInfo, optGo:
		return p.info(r, data)
	case optListMetaContext, optSetMetaContext:
		return p.contexts(r, data)
	}
	return r.fail(repErrUnsup, "option %d is not supported", opt)
}

// optionParser parses the fields of an option's data.
type optionParser struct {
	b   []byte
	bad bool
}

func (w *optionParser) take(n uint32) []byte {
	if w.bad || uint64(n) > uint64(len(w.b)) {
		w.bad = true
		return make([]byte, min(n, 4))
	}
	var b []byte
	b, w.b = w.b[:n], w.b[n:]
	return b
}

func (w *optionParser) u16() uint16 { return binary.BigEndian.Uint16(w.take(2)) }
func (w *optionParser) u32() uint32 { return binary.BigEndian.Uint32(w.take(4)) }

func (w *optionParser) text() string {
	n := w.u32()
	s := string(w.take(n))
	if n > maxName || !utf8.ValidString(s) {
		w.bad = true
	}
	return s
}

// ended reports whether the data was valid and has been consumed completely.
func (w *optionParser) ended() bool { return !w.bad && len(w.b) == 0 }

// matchesExport reports whether name selects the export.
func (p *peer) matchesExport(name string) bool { return name == "" || name == p.s.o.Name }

func (p *peer) noExport(r *replies, name string) *replies {
	return r.fail(repErrUnknown, "export %.100q not found; the only export is %q", name, p.s.o.Name)
}

// info handles the options INFO and GO.
func (p *peer) info(r *replies, data []byte) *replies {
	w := optionParser{b: data}
	name := w.text()
	asked := map[uint16]bool{}
	for k := w.u16(); k > 0 && !w.bad; k-- {
		asked[w.u16()] = true
	}
	switch {
	case !w.ended():
		return r.fail(repErrInvalid, "malformed option: expected an export name and a list of information requests")
	case !p.matchesExport(name):
		return p.noExport(r, name)
	}

	p.activateContexts(name)
	i := p.s.o.Device.Info()
	x := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint16(nil, infoExport), uint64(i.Size))
	r.add(repInfo, binary.BigEndian.AppendUint16(x, p.flags()))
	if asked[infoName] {
		r.add(repInfo, append(binary.BigEndian.AppendUint16(nil, infoName), p.s.o.Name...))
	}
	// Advertise the block size constraints. Unaligned requests also work, but are slower.
	x = binary.BigEndian.AppendUint16(nil, infoBlockSize)
	for _, n := range []int{i.BlockSize, max(i.PhysBlock, 4096), maxPayload} {
		x = binary.BigEndian.AppendUint32(x, uint32(n))
	}
	r.add(repInfo, x)
	r.end, r.begin = r.opt == optGo, r.opt == optGo
	return r.add(repAck, nil)
}

func (p *peer) readOnly() bool { return p.s.o.ReadOnly || p.s.o.Device.Info().Caps.ReadOnly }

// flags returns the transmission flags. Multiple connections are allowed because a device flush
// covers every completed write, from any connection.
func (p *peer) flags() uint16 {
	fl := uint16(xHasFlags | xFlush | xFUA | xMultiConn)
	if p.structured {
		fl |= xDF
	}
	if p.readOnly() {
		return fl | xReadOnly
	}
	return fl | xTrim | xWriteZeroes | xFastZero
}

// exportName handles the EXPORT_NAME option of old clients, which can be rejected only by closing
// the connection.
func (p *peer) exportName(name string) (bool, error) {
	if !p.matchesExport(name) {
		return false, clientError("export %.100q not found", name)
	}
	p.activateContexts(name)
	b := binary.BigEndian.AppendUint64(nil, uint64(p.s.o.Device.Info().Size))
	b = binary.BigEndian.AppendUint16(b, p.flags())
	if !p.noZeroes {
		b = append(b, make([]byte, 124)...)
	}
	_, err := p.c.Write(b)
	return err == nil, err
}
