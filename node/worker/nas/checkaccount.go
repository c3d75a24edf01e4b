package nas

import (
	"crypto/rand"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// checkPassword is the password of the health check. It exists only in the memory of this process.
var checkPassword = rand.Text()

// checkAccount returns the line of the health check in Samba's password file.
func checkAccount() string { return nasconf.CheckSambaPasswd(nasconf.NTHash(checkPassword)) }
