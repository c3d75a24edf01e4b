package nbd

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/block/mem"
)

// FuzzReply checks that for any server input, the decoder terminates and stays within the calls'
// buffers, and that every byte of a completed read came from the server.
func FuzzReply(f *testing.F) {
	chunk := func(fl, typ uint16, cookie uint64, p ...byte) []byte {
		b := binary.BigEndian.AppendUint32(nil, magicChunk)
		b = binary.BigEndian.AppendUint16(b, fl)
		b = binary.BigEndian.AppendUint16(b, typ)
		b = binary.BigEndian.AppendUint64(b, cookie)
		return append(binary.BigEndian.AppendUint32(b, uint32(len(p))), p...)
	}
	u64 := func(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
	simple := func(e uint32, cookie uint64, p ...byte) []byte {
		b := binary.BigEndian.AppendUint32(nil, magicSimple)
		b = binary.BigEndian.AppendUint32(b, e)
		return append(binary.BigEndian.AppendUint64(b, cookie), p...)
	}
	f.Add(true, append(chunk(0, chunkOffsetData, 0, append(u64(512), make([]byte, 512)...)...),
		chunk(chunkDone, chunkOffsetHole, 0, append(u64(1024), 0, 0, 2, 0)...)...))
	f.Add(true, chunk(chunkDone, chunkBlockStatus, 3, 0, 0, 0, 7, 0, 0, 2, 0, 0, 0, 0, 3))
	f.Add(true, chunk(chunkDone, chunkErrorOffset, 0, append([]byte{0, 0, 0, 5, 0, 2, 'n', 'o'}, u64(512)...)...))
	f.Add(true, chunk(chunkDone, chunkNone, 1))
	f.Add(false, append(simple(0, 0, make([]byte, 1024)...), simple(28, 1)...))
	f.Fuzz(func(t *testing.T, structured bool, data []byte) {
		calls := map[uint64]*call{
			0: {cmd: cmdRead, off: 512, n: 1024}, 1: {cmd: cmdWrite, off: 0, n: 512},
			2: {cmd: cmdFlush}, 3: {cmd: cmdBlockStatus, off: 0, n: 4096},
		}
		// Fill the read buffer and guard bytes around it with a pattern.
		room := bytes.Repeat([]byte{0xEE}, 1024+64)
		calls[0].p = room[32 : 32+1024]
		d := &decoder{r: bytes.NewReader(data), structured: structured, context: 7, find: func(id uint64) *call {
			return calls[id]
		}}
		for range len(data) + 1 {
			id, c, err := d.next()
			if err != nil {
				break
			}
			if c == nil {
				continue
			}
			if calls[id] != c {
				t.Fatalf("cookie %d is another call", id)
			}
			if c.cmd == cmdRead && c.err == nil && structured {
				n := uint64(0)
				for _, x := range c.covered {
					n += x[1] - x[0]
				}
				if n != uint64(c.n) {
					t.Fatalf("a read of %d bytes is done with %d", c.n, n)
				}
			}
			delete(calls, id)
		}
		for _, b := range append(room[:32:32], room[32+1024:]...) {
			if b != 0xEE {
				t.Fatal("written beside the buffer")
			}
		}
	})
}

// FuzzHandshake checks that for any server input, the handshake terminates and allocates little.
func FuzzHandshake(f *testing.F) {
	f.Add([]byte("NBDMAGICIHAVEOPT\x00\x03"))
	f.Add([]byte("NBDMAGIC\x00\x00\x42\x02\x81\x86\x12\x53\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		x, err := handshake(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(data), io.Discard}, "x")
		if err == nil && (x.flags&xHasFlags == 0 || x.minBlock == 0 || x.size < 0) {
			t.Fatalf("%+v", x)
		}
	})
}

// script is a connection whose peer sends fixed data and then disconnects.
type script struct {
	net.Conn // nil, because no other method is called
	r        io.Reader
}

func (s *script) Read(p []byte) (int, error)      { return s.r.Read(p) }
func (s *script) Write(p []byte) (int, error)     { return len(p), nil }
func (s *script) Close() error                    { return nil }
func (s *script) SetReadDeadline(time.Time) error { return nil }

// FuzzServe checks that for any client input, the server finishes and leaves no connection behind.
func FuzzServe(f *testing.F) {
	option := func(opt uint32, data string) string {
		b := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, magicOption), opt)
		return string(binary.BigEndian.AppendUint32(b, uint32(len(data)))) + data
	}
	request := func(fl, cmd uint16, off uint64, n uint32) string {
		b := binary.BigEndian.AppendUint32(nil, magicRequest)
		b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, fl), cmd)
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, 1), off)
		return string(binary.BigEndian.AppendUint32(b, n))
	}
	begin := "\x00\x00\x00\x03" + option(optStructuredReply, "") +
		option(optSetMetaContext, "\x00\x00\x00\x01v\x00\x00\x00\x01\x00\x00\x00\x0fbase:allocation") +
		option(optGo, "\x00\x00\x00\x01v\x00\x00")
	f.Add([]byte(begin + request(0, cmdWrite, 1, 3) + "abc" + request(cmdFlagDF, cmdRead, 0, 9) + request(0, cmdDisc, 0, 0)))
	f.Add([]byte(begin + request(cmdFlagReqOne, cmdBlockStatus, 0, 1<<20) + request(cmdFlagFUA, cmdTrim, 100, 9000) +
		request(0, cmdFlush, 0, 0)))
	f.Add([]byte(begin + request(cmdFlagFastZero, cmdWriteZeroes, 4000, 5000) + request(0, cmdRead, 1<<63, 1<<31) +
		request(0, 99, 0, 0)))
	f.Add([]byte("\x00\x00\x00\x01" + option(optList, "") + option(optExportName, "v") + request(0, cmdWrite, 0, 1<<31)))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := mem.New(64<<10, 4096)
		if err != nil {
			t.Fatal(err)
		}
		s := NewServer(ServerOptions{Device: bytewise.New(m), Name: "v"})
		s.startConn(&script{r: bytes.NewReader(data)})
		s.wg.Wait()
		if len(s.mu.peers) != 0 {
			t.Fatal("a client stays")
		}
	})
}
