//go:build unix

package sdk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// wagtailSite creates Wagtail's default project, which reads config/settings/local.py.
const wagtailSite = `python3.13 -m venv .venv
.venv/bin/pip install -q --no-compile wagtail==8.1.1 "$QUEUEBOX/client/python[django]" \
	"psycopg[binary]" dj-database-url
.venv/bin/wagtail start config .
cat >config/settings/local.py <<'END_OF_FILE'
import dj_database_url

from .base import INSTALLED_APPS

INSTALLED_APPS += ["django.contrib.postgres", "queuebox.django"]
DATABASES = {"default": dj_database_url.config()}
TASKS = {
    "default": {"BACKEND": "queuebox.django.QueueBoxBackend", "OPTIONS": {"database": "default"}}
}
END_OF_FILE
.venv/bin/python manage.py migrate
`

// wagtailDelete uploads a document and deletes it, through the views of Wagtail's admin.
const wagtailDelete = `.venv/bin/python manage.py shell <<'END_OF_FILE'
from django.contrib.auth.models import User
from django.core.files.base import ContentFile
from django.test import Client
from wagtail.documents.models import Document

browser = Client()
browser.force_login(User.objects.create_superuser("editor"))
form = {"title": "Menu", "file": ContentFile(b"tea", name="menu.txt")}
assert browser.post("/admin/documents/add/", form).status_code == 302
assert browser.post(f"/admin/documents/delete/{Document.objects.get().pk}/").status_code == 302
END_OF_FILE
`

// TestWagtail_DeletesFileAfterOutage runs an application that was written without QueueBox in mind.
// Wagtail enqueues the removal of a document's file from an on_commit hook.
func TestWagtail_DeletesFileAfterOutage(t *testing.T) {
	requireSDK(t, "python")
	need.Program(t, "python3.13")
	a := newApplication(t, copyTrackedFiles(t))
	a.run(wagtailSite)

	file := filepath.Join(a.dir, "media", "documents", "menu.txt")
	a.withoutServer(func() {
		a.start("worker", ".venv/bin/python manage.py queuebox_worker")
		a.run(wagtailDelete)
		require.Empty(t, a.rows("SELECT id FROM wagtaildocs_document"))
		require.FileExists(t, file, "only the worker removes the file")
	})
	a.until("the worker to remove the file", func() bool {
		_, err := os.Stat(file)
		return errors.Is(err, fs.ErrNotExist)
	})
}
