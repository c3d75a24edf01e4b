package run

import _ "github.com/blockhouse-san/blockhouse/internal/testreaper" // the tests start processes
