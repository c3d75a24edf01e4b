package initiator_test

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/initiator"
)

// This example parses a URL. OpenURL logs in with such a URL and returns the disk.
func ExampleParseURL() {
	u, err := initiator.ParseURL("iscsi://alice%correct-horse@192.0.2.1/iqn.2026-01.org.example:disks/1")
	if err != nil {
		panic(err)
	}
	fmt.Println(u.Portal, u.Target, u.LUN, u.CHAP)
	// Output: 192.0.2.1:3260 iqn.2026-01.org.example:disks 1 CHAP user "alice", mutual false
}
