# Plays the demo for the README: `packaging/animation.py`. A test plays the same tape against the real program.
Output docs/demo.gif
Require quorate

Set Shell "bash"
Set FontSize 16
Set Width 1280
Set Height 760
Set Padding 12
Set TypingSpeed 60ms

Hide
Type "quorate demo"
Enter
Wait+Screen@120s /Any one node may die/
Wait+Screen@30s /to cut off n2/
# The graphs fill with a point every five seconds.
Sleep 120s
Type "k"
Show

# Home, with the release and the traffic of the project shop.
Sleep 5s

# Its graphs: the second release has made it faster.
Type "v"
Wait+Screen@120s /BEFORE AND AFTER EACH RELEASE/
Sleep 5s
Type "1"
Wait+Screen@30s /WHERE IT RUNS/

# Its releases, with the output of the step.
Type "R"
Wait+Screen@30s /RELEASES of shop/
Wait+Screen@30s /current/
Sleep 5s
Type "1"
Wait+Screen@30s /WHERE IT RUNS/
Type "j"
Sleep 2s

# Step 1: the node of the critical service is cut off.
Type "Kc"
Wait+Screen@30s /cut node n2 of the demo/
Sleep 2s
Type "y"

# Step 2: db waits until n2 is fenced, and then starts on its standby copy.
Wait+Screen@60s /Watch db fail over/
Wait+Screen@120s /4 Press K r to bring n2 back/
Sleep 3s

# Step 3: n2 is connected and started again.
Type "Kr"
Wait+Screen@30s /revive node n2 of the demo/
Sleep 2s
Type "y"
Wait+Screen@120s /to read what happened/
Sleep 2s

# Step 4: the incident, with its downtime and lost writes.
Type "i"
Wait+Screen@30s /incident that you made/
Sleep 8s

# The animation ends here. The test goes on with the replay.
Hide
Enter
Wait+Screen@30s /step through time/
Type "z"

# The cluster is healthy again, and nothing has to be acknowledged.
Wait+Screen@60s /Any one node may die/

# The end of the demo, with all that it started.
Type "q"
Wait+Screen@30s /end the demo and everything it started/
Type "y"
Wait+Screen@60s /ending the demo/
Sleep 5s
