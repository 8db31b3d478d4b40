sed -i.bak 's/"orders", dict,/"orders", Ship,/; s/Job\[dict\]/Job[Ship]/; s/job.data\["order_id"\]/job.data.order_id/
s/{"order_id": order.id}/Ship(order.id)/' main.py
cat - main.py >typed.py <<'END_OF_FILE'
from dataclasses import dataclass
from typing import Literal


@dataclass
class Ship:
    order_id: int
    carrier: Literal["post"] = "post"


END_OF_FILE
mv typed.py main.py
