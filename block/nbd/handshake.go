package nbd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// export holds the properties that the server reported in the handshake. They apply to one
// connection, because a restarted or upgraded server may report different ones.
type export struct {
	size       int64
	flags      uint16
	minBlock   uint32 // 1 if the server reports none
	prefBlock  uint32
	maxPayload uint32
	structured bool
	meta       bool // base:allocation is available
	context    uint32
}

func (x *export) has(flag uint16) bool { return x.flags&flag != 0 }

type handshaker struct {
	rw  io.ReadWriter
	x   export
	buf [20]byte
}

func (s *handshaker) read(n int) ([]byte, error) {
	_, err := io.ReadFull(s.rw, s.buf[:n])
	return s.buf[:n], err
}

// handshake performs the newstyle negotiation up to the transmission phase.
func handshake(rw io.ReadWriter, name string) (export, error) {
	s := &handshaker{rw: rw, x: export{minBlock: 1, prefBlock: 4096, maxPayload: maxPayload}}
	err := s.run(name)
	return s.x, err
}

func (s *handshaker) run(name string) error {
	b, err := s.read(18)
	if err != nil {
		return fmt.Errorf("greeting: %w", err)
	}
	if m := binary.BigEndian.Uint64(b); m != magicServer {
		return protocolError("not an NBD server: the greeting begins with %016x", m)
	}
	if m := binary.BigEndian.Uint64(b[8:]); m == magicOldstyle {
		return errors.New("the server uses the oldstyle handshake, which has no named exports; " +
			"configure it to use newstyle")
	} else if m != magicOption {
		return protocolError("invalid magic %016x in the greeting", m)
	}
	flags := uint32(binary.BigEndian.Uint16(b[16:]))
	if flags&flagFixedNewstyle == 0 {
		return errors.New("the server does not support the fixed newstyle handshake, " +
			"which is required to negotiate options")
	}
	flags &= flagFixedNewstyle | flagNoZeroes
	if _, err := s.rw.Write(binary.BigEndian.AppendUint32(nil, flags)); err != nil {
		return fmt.Errorf("greeting: %w", err)
	}
	if s.x.structured, err = s.ask(optStructuredReply, nil, nil); err != nil {
		return err
	}
	if s.x.structured {
		if err := s.metaContext(name); err != nil {
			return err
		}
	}
	ok, err := s.optionGo(name)
	if err != nil || ok {
		return err
	}
	return s.exportName(name, flags&flagNoZeroes != 0)
}

// option sends an option.
func (s *handshaker) option(opt uint32, data []byte) error {
	b := binary.BigEndian.AppendUint64(nil, magicOption)
	b = binary.BigEndian.AppendUint32(b, opt)
	b = binary.BigEndian.AppendUint32(b, uint32(len(data)))
	_, err := s.rw.Write(append(b, data...))
	return err
}

// ask sends an option and reads all of its replies. It returns false if the server does not support
// or does not allow the option.
func (s *handshaker) ask(opt uint32, data []byte, each func(typ uint32, data []byte) error) (bool, error) {
	if err := s.option(opt, data); err != nil {
		return false, fmt.Errorf("option %d: %w", opt, err)
	}
	for range 64 {
		b, err := s.read(20)
		if err != nil {
			return false, fmt.Errorf("option %d: %w", opt, err)
		}
		typ, n := binary.BigEndian.Uint32(b[12:]), binary.BigEndian.Uint32(b[16:])
		if m, o := binary.BigEndian.Uint64(b), binary.BigEndian.Uint32(b[8:]); m != magicOptReply || o != opt ||
			n > maxText {
			return false, protocolError("invalid reply of %d bytes to option %d, expected a reply to option %d", n, o, opt)
		}
		text := make([]byte, n)
		if _, err := io.ReadFull(s.rw, text); err != nil {
			return false, fmt.Errorf("option %d: %w", opt, err)
		}
		switch {
		case typ == repAck:
			return true, nil
		case typ == repErrUnsup, typ == repErrPolicy && opt != optGo:
			return false, nil
		case typ == repErrTLSReqd:
			return false, errors.New("the server requires TLS, which this client does not support; " +
				"use a tunnel or a Unix socket")
		case typ == repErrUnknown:
			return false, fmt.Errorf("the server has no such export: %.200q", text)
		case typ == repErrBlockSizeReqd:
			return false, fmt.Errorf("the server rejected the block size: %.200q", text)
		case typ&repError != 0:
			return false, fmt.Errorf("the server rejected option %d (error %d): %.200q", opt, typ&^repError, text)
		case each == nil:
			return false, protocolError("unexpected reply type %d to option %d", typ, opt)
		}
		if err := each(typ, text); err != nil {
			return false, err
		}
	}
	return false, protocolError("option %d has more than 64 replies", opt)
}

func named(name string) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(name))), name...)
}

func (s *handshaker) metaContext(name string) error {
	const query = "base:allocation"
	b := binary.BigEndian.AppendUint32(named(name), 1)
	_, err := s.ask(optSetMetaContext, append(b, named(query)...), func(typ uint32, p []byte) error {
		if typ != repMetaContext || len(p) < 4 {
			return protocolError("unexpected reply (type %d, %d bytes) to NBD_OPT_SET_META_CONTEXT", typ, len(p))
		}
		if string(p[4:]) == query {
			s.x.meta, s.x.context = true, binary.BigEndian.Uint32(p)
		}
		return nil
	})
	return err
}

func (s *handshaker) optionGo(name string) (bool, error) {
	b := binary.BigEndian.AppendUint16(named(name), 1)
	b = binary.BigEndian.AppendUint16(b, infoBlockSize)
	got := false
	ok, err := s.ask(optGo, b, func(typ uint32, p []byte) error {
		if typ != repInfo || len(p) < 2 {
			return protocolError("unexpected reply (type %d, %d bytes) to NBD_OPT_GO", typ, len(p))
		}
		switch info := binary.BigEndian.Uint16(p); {
		case info == infoExport && len(p) == 12:
			got = true
			return s.export(p[2:])
		case info == infoBlockSize && len(p) == 14:
			s.x.minBlock, s.x.prefBlock, s.x.maxPayload = binary.BigEndian.Uint32(p[2:]),
				binary.BigEndian.Uint32(p[6:]), binary.BigEndian.Uint32(p[10:])
			if m := s.x.minBlock; m == 0 || m&(m-1) != 0 || m > 64<<10 || s.x.maxPayload < m {
				return protocolError("invalid block sizes: minimum %d, preferred %d, maximum %d",
					m, s.x.prefBlock, s.x.maxPayload)
			}
			s.x.maxPayload = min(s.x.maxPayload, maxPayload)
		case info == infoExport, info == infoBlockSize:
			return protocolError("NBD_REP_INFO of type %d has an invalid length of %d bytes", info, len(p))
		}
		return nil
	})
	if ok && !got {
		return false, protocolError("the server did not send NBD_INFO_EXPORT")
	}
	return ok, err
}

func (s *handshaker) export(b []byte) error {
	n := binary.BigEndian.Uint64(b)
	if n > 1<<62 {
		return protocolError("export size of %d bytes is too large", n)
	}
	s.x.size, s.x.flags = int64(n), binary.BigEndian.Uint16(b[8:])
	if s.x.flags&xHasFlags == 0 {
		return protocolError("invalid export flags %#x", s.x.flags)
	}
	return nil
}

// exportName selects the export on servers without GO, which reject it by closing the connection.
func (s *handshaker) exportName(name string, noZeroes bool) error {
	if err := s.option(optExportName, []byte(name)); err != nil {
		return fmt.Errorf("export name: %w", err)
	}
	b, err := s.read(10)
	if err != nil {
		return fmt.Errorf("the server closed the connection: export %q does not exist or access is denied: %w", name, err)
	}
	if err := s.export(b); err != nil {
		return err
	}
	if !noZeroes {
		if _, err := io.ReadFull(s.rw, make([]byte, 124)); err != nil {
			return fmt.Errorf("export name: %w", err)
		}
	}
	return nil
}
