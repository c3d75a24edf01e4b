package floor

import (
	"encoding/binary"
	"fmt"
	"io"
)

// These are the operation codes and flags of RFC 7143, section 11.
const (
	opCommand       = 0x01
	opLogin         = 0x03
	opDataOut       = 0x05
	opResponse      = 0x21
	opLoginResponse = 0x23
	opR2T           = 0x31

	flagFinal = 0x80
)

// These are the operation codes of the supported SCSI commands.
const (
	testUnitReady      = 0x00
	synchronizeCache10 = 0x35
	write16            = 0x8a
)

const (
	headerSize = 48
	blockSize  = 512
	// maxBurst is the largest burst that libiscsi offers.
	maxBurst = 256 << 10
)

var loginKeys = fmt.Appendf(nil, "HeaderDigest=None\x00DataDigest=None\x00ImmediateData=Yes\x00InitialR2T=No\x00"+
	"FirstBurstLength=%d\x00MaxBurstLength=%[1]d\x00MaxRecvDataSegmentLength=%[1]d\x00", maxBurst)

// command is the iSCSI state of a request.
type command struct {
	tag      uint32
	received int // bytes of data
	r2tSN    uint32
}

// session is the frontend of the primary. It ignores the target's name and the LUN.
type session struct {
	socket           *socket
	replica          *replica
	free             []*request
	header           [headerSize]byte
	statSN, expCmdSN uint32
}

func newSession(s *socket, r *replica) *session {
	x := &session{socket: s, replica: r}
	for i := range r.requests {
		x.free = append(x.free, &r.requests[i])
	}
	return x
}

func (x *session) receive() (bool, error) {
	h := x.header[:]
	if ok, err := x.socket.readIfBuffered(x.socket, h); !ok {
		return false, err
	}
	length, tag, cmdSN := int(binary.BigEndian.Uint32(h[4:])), binary.BigEndian.Uint32(h[16:]), binary.BigEndian.Uint32(h[24:])
	switch h[0] & 0x3f {
	case opLogin:
		x.expCmdSN = cmdSN
		response := x.appendPDU(opLoginResponse, h[1], tag, loginKeys) // the flags accept the next stage
		copy(response[8:14], h[8:14])                                  // ISID
		binary.BigEndian.PutUint16(response[14:], 1)                   // TSIH
		_, err := io.CopyN(io.Discard, x.socket, int64(length+padding(length)))
		return true, err
	case opCommand:
		x.expCmdSN = cmdSN + 1
		return true, x.execute(tag, length)
	case opDataOut:
		return true, x.receiveData(&x.replica.requests[binary.BigEndian.Uint32(h[20:])], length)
	}
	return false, fmt.Errorf("unsupported iSCSI operation %#x", h[0])
}

// execute handles the SCSI command in x.header, which has length bytes of immediate data.
func (x *session) execute(tag uint32, length int) error {
	switch cdb := x.header[32:]; cdb[0] {
	case testUnitReady:
		x.appendPDU(opResponse, flagFinal, tag, nil)
	case write16, synchronizeCache10:
		total := binary.BigEndian.Uint32(x.header[20:])
		if total > maxLength || len(x.free) == 0 {
			return fmt.Errorf("the client exceeds %d commands or %d bytes in a write", maxRequests, maxLength)
		}
		q := x.free[len(x.free)-1] // the buffer that was used last is still in the CPU's cache
		x.free = x.free[:len(x.free)-1]
		q.data, q.offset, q.command = q.data[:total], binary.BigEndian.Uint64(cdb[2:])*blockSize, command{tag: tag}
		return x.receiveData(q, length)
	default:
		return fmt.Errorf("unsupported SCSI command %#x", cdb[0])
	}
	return nil
}

// receiveData reads length bytes of the data of q, and requests the next burst if data is missing.
func (x *session) receiveData(q *request, length int) error {
	// If the segments are large, the socket fetches little ahead, so that most data is not copied.
	x.socket.buffer = x.socket.buffer[:bufferSize]
	if length > smallWrite {
		x.socket.buffer = x.socket.buffer[:smallWrite]
	}
	if _, err := io.ReadFull(x.socket, q.data[q.received:][:length]); err != nil {
		return err
	}
	if q.received += length; q.received == len(q.data) {
		x.replica.add(q)
	} else if x.header[1]&flagFinal != 0 {
		r2t := x.appendPDU(opR2T, flagFinal, q.tag, nil)
		binary.BigEndian.PutUint32(r2t[20:], uint32(q.id)) // target transfer tag
		binary.BigEndian.PutUint32(r2t[36:], q.r2tSN)
		binary.BigEndian.PutUint32(r2t[40:], uint32(q.received))
		binary.BigEndian.PutUint32(r2t[44:], uint32(min(maxBurst, len(q.data)-q.received)))
		q.r2tSN++
	}
	return nil
}

func (x *session) respond(q *request) {
	x.appendPDU(opResponse, flagFinal, q.tag, nil)
	x.free = append(x.free, q)
}

func (x *session) send() error { return x.socket.flush() }

// appendPDU buffers a PDU, and returns it so that the caller can set more fields.
func (x *session) appendPDU(op, flags byte, tag uint32, data []byte) []byte {
	start := len(x.socket.out)
	x.socket.out = append(x.socket.out, make([]byte, headerSize+len(data)+padding(len(data)))...)
	pdu := x.socket.out[start:]
	pdu[0], pdu[1] = op, flags
	binary.BigEndian.PutUint32(pdu[4:], uint32(len(data)))
	binary.BigEndian.PutUint32(pdu[16:], tag)
	binary.BigEndian.PutUint32(pdu[24:], x.statSN)
	binary.BigEndian.PutUint32(pdu[28:], x.expCmdSN)
	binary.BigEndian.PutUint32(pdu[32:], x.expCmdSN+maxRequests-1) // MaxCmdSN
	copy(pdu[headerSize:], data)
	if op != opR2T {
		x.statSN++
	}
	return pdu
}

// padding returns the number of bytes that follow a data segment of the given length.
func padding(length int) int { return (4 - length%4) % 4 }
