import json
import os

globals().update(json.loads(os.environ["SHOP_SETTINGS"]))
