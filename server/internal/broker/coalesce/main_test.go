package coalesce

import (
	"testing"

	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }
