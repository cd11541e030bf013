# Plays the demo for a picture: `vhs demo.tape`. A test plays the same tape against the real program.
Output demo.gif
Require quorate

Set Shell "bash"
Set FontSize 16
Set Width 1280
Set Height 760
Set Padding 12
Set TypingSpeed 60ms

Type "quorate demo --profile default"
Enter
Wait+Screen@120s /Any one node may die/
Sleep 5s

# A service with 300 MiB of state moves to the next column, after the plan.
Type "jj"
Sleep 2s
Type "m"
Right
Wait+Screen@30s /moves from/
Sleep 3s
Type "y"
Wait+Screen@120s /MiB copied/
Sleep 3s

# The nodes, and one of them killed with -9: its fencing, and its services somewhere else.
Type "2"
Wait+Screen@30s /IF IT DIED NOW/
Sleep 3s
Type "1:kill n1"
Enter
Wait+Screen@30s /kill node n1 of the demo/
Sleep 3s
Type "y"
Wait+Screen@60s /n1 dead/
Sleep 5s

# Back again.
Type ":restart n1"
Enter
Wait+Screen@30s /restart node n1/
Type "y"
Wait+Screen@60s /came back/
Sleep 3s

# Why something runs, and the end of the demo with all it started.
Type "w"
Wait+Screen@30s /BECAUSE/
Sleep 3s
Enter
Type "q"
Wait+Screen@30s /do it/
Sleep 1s
Type "y"
Wait+Screen@60s /ending the demo/
Sleep 2s
