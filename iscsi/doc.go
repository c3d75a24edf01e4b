// Package iscsi is the iSCSI (RFC 7143) codec for both initiators and targets. It covers PDUs,
// digests, text keys and their negotiation, the login phase and CHAP.
//
// The package is pure: it opens no socket, starts no goroutine, reads no clock and gets its
// randomness from the caller. It knows nothing about the cluster, and nothing about SCSI beyond the
// sizes of a CDB and of the sense data in a response.
//
//	pdu.go, opcode.go   the basic header segment and one struct for every PDU
//	ahs.go              additional header segments
//	stream.go           Reader and Writer: framing, digests, bounds, no allocation
//	text.go             key=value pairs, C-bit continuation, numbers, binary values
//	negotiate.go        the table of keys and the engine that offers and answers
//	login.go            the login phase as two state machines
//	chap.go             challenge handshake authentication
//	names.go            iSCSI names, portal addresses, ISID
//	serial.go           serial number arithmetic (RFC 1982)
//
// A PDU on the wire:
//
//	+-----+-----------------+---------------+--------------+-----+-------------+
//	| BHS | AHS 0..1020     | header digest | data segment | pad | data digest |
//	| 48  | TotalAHSLength*4| 0 or 4        | 0..2^24-1    | 0-3 | 0 or 4      |
//	+-----+-----------------+---------------+--------------+-----+-------------+
package iscsi
